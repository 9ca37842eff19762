//! Address of a member's HTTP API, which follows the [`RingMeta`] in its gossip metadata.

use std::net::{IpAddr, SocketAddr};

use rivven_types::PeerAddr;

use super::ring_meta::RingMeta;

/// Gossip metadata of a node with this `ring` and this address of its `api`.
pub(super) fn encode(ring: RingMeta, api: Option<&PeerAddr>) -> Vec<u8> {
    let mut meta = ring.encode();
    meta.extend(api.map(PeerAddr::to_string).unwrap_or_default().bytes());
    meta
}

/// Address in the metadata of a member that gossips from `seen_at`. That address replaces an unspecified host.
pub(super) fn decode(meta: &[u8], seen_at: IpAddr) -> Option<PeerAddr> {
    let (_, text) = RingMeta::split(meta)?;
    let mut address: PeerAddr = str::from_utf8(text).ok()?.parse().ok()?;
    if address.is_unspecified() {
        address = SocketAddr::new(seen_at, address.port()).into();
    }
    (!address.is_unspecified()).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_reads_back_with_a_host_that_can_be_dialled() {
        let ring = RingMeta {
            spec: 1,
            virtual_nodes: 128,
        };
        for (published, seen_at, expected) in [
            (None, "10.0.0.1", None),
            (Some("node1:9640"), "10.0.0.1", Some("node1:9640")),
            (Some("0.0.0.0:9640"), "10.0.0.1", Some("10.0.0.1:9640")),
            (Some("[::]:9640"), "fd00::1", Some("[fd00::1]:9640")),
            (Some("0.0.0.0:9640"), "0.0.0.0", None),
        ] {
            let published: Option<PeerAddr> = published.map(|text| text.parse().unwrap());
            let meta = encode(ring, published.as_ref());
            let found = decode(&meta, seen_at.parse().unwrap()).map(String::from);
            assert_eq!(found.as_deref(), expected);
            assert_eq!(RingMeta::decode(&meta), Some(ring));
        }
    }
}
