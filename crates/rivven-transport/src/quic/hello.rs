//! Hello: first message on a connection, and reasons to refuse the connection. See `docs/formats/wire.md`.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use bytes::{Buf, BufMut};
use quinn::VarInt;
use rivven_transport_rpc::PeerIdentity;
use rivven_types::{BootEpoch, ClusterId, InstanceId};
use tokio::io::AsyncReadExt as _;

use super::{
    carrier::{RecvStream, SendStream},
    early_answers::{self, EarlyAnswers},
};
use crate::{
    close,
    identity::{RevokedBy, Subject},
};

/// First bytes of a hello.
const MAGIC: &[u8; 4] = b"RVVN";

/// Oldest and newest protocol version of this release. Each release also supports the version before its own.
pub(super) const VERSIONS: Versions = (2, 3);

/// First protocol version in which a request has more than the hash of a name, and in which the calls of a program have limits
/// of their own.
pub(super) const PROGRAM_CALLS: u16 = 3;

/// Length of the fixed part of a hello in bytes. Later versions may append fields, up to [`MAX_LEN`].
const LEN: usize = 4 + 2 + 2 + 1 + 16 + 8 + 16 + 8 + 1 + 16 + 2;

/// Protocol versions, oldest and newest.
pub(super) type Versions = (u16, u16);

/// Length of magic and versions in bytes, which are the same in every version.
const HEAD_LEN: usize = 4 + 2 + 2;

/// Longest accepted hello in bytes.
const MAX_LEN: usize = 512 + early_answers::MAX_BYTES;

/// Purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Control, Raft and Client calls.
    Main,
    /// Bulk calls and transfers.
    Bulk,
    /// Discovery of the node at an address; carries no calls.
    Discover,
}

/// Hello of either side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) versions: Versions,
    pub(super) purpose: Purpose,
    pub(super) cluster: ClusterId,
    pub(super) identity: PeerIdentity,
    /// Address of the receiver as seen by the sender.
    pub(super) observed: SocketAddr,
    /// A client asks for early answers with an empty list, and the node then fills the list in its own hello.
    pub(super) early_answers: Option<EarlyAnswers>,
}

/// Reason to refuse a connection. The QUIC close frame carries its code and text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("malformed hello")]
    Malformed,
    #[error(
        "no common protocol version: this node speaks {} to {}, the peer {} to {}; {}",
        ours.0, ours.1, theirs.0, theirs.1, version_remedy(*ours, *theirs)
    )]
    Version { ours: Versions, theirs: Versions },
    #[error("the peer is of another cluster ({theirs}); this is cluster {ours}")]
    OtherCluster { ours: ClusterId, theirs: ClusterId },
    #[error(
        "the peer's certificate has no name in the form that this cluster uses (`cluster.tls.name_template`)"
    )]
    Nameless,
    #[error("the peer's hello claims node {claimed}, its certificate names node {certified}")]
    WrongNode { claimed: u64, certified: u64 },
    #[error("node {found} answered where node {expected} was expected")]
    Unexpected { found: u64, expected: u64 },
    #[error("the peer's boot epoch went back from {latest} to {claimed}: its disk was rolled back")]
    StaleEpoch { claimed: BootEpoch, latest: BootEpoch },
    #[error("duplicate node id: node {0} is connected with another data directory")]
    DuplicateNode(u64),
    #[error("this node knows too many peers")]
    TooManyPeers,
    #[error("this node has too many connections for one more of {0}: {1}")]
    TooManyConnections(Subject, String),
    #[error("{0} has been removed from the cluster; add it again, or stop it")]
    Removed(Subject),
    #[error("the certificate of {0} is revoked; use a new one with a new key{1}")]
    Revoked(Subject, RevokedBy),
    #[error("the certificate of {0} has expired; replace it with a new one of the same authority")]
    Expired(Subject),
    #[error(
        "the authority of the certificate of {0} is no longer in ca.pem; use a certificate of the new one"
    )]
    Untrusted(Subject),
    #[error("{0} answered where a node was expected")]
    NotANode(Subject),
    #[error("{0} is a member, and members connect only over QUIC")]
    MemberOverTcp(Subject),
    #[error("too many nodes are joining; try again in a moment")]
    TooManyJoins,
    #[error("too many attempts to join from this address were refused; wait a minute")]
    Throttled,
    #[error("this node is shutting down")]
    ShuttingDown,
}

impl Refusal {
    /// Code in the close frame.
    pub(super) const fn close_code(&self) -> VarInt {
        VarInt::from_u32(match self {
            Self::Malformed => close::MALFORMED,
            Self::Version { .. } => close::VERSION,
            Self::OtherCluster { .. } => close::OTHER_CLUSTER,
            // The answering node is not at fault.
            Self::Unexpected { .. } => close::DONE,
            Self::Nameless | Self::WrongNode { .. } | Self::NotANode(_) | Self::MemberOverTcp(_) => {
                close::WRONG_NODE
            }
            Self::StaleEpoch { .. } => close::STALE_EPOCH,
            Self::DuplicateNode(_) => close::DUPLICATE_NODE,
            Self::TooManyPeers | Self::TooManyConnections(..) | Self::TooManyJoins => close::TOO_MANY_PEERS,
            Self::Removed(_) => close::REMOVED,
            Self::Revoked(..) => close::REVOKED,
            Self::Expired(_) => close::EXPIRED,
            Self::Untrusted(_) => close::UNTRUSTED,
            Self::Throttled => close::THROTTLED,
            Self::ShuttingDown => close::SHUTDOWN,
        })
    }

    /// Metric label of the refusal.
    pub(super) const fn reason(&self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Version { .. } => "version",
            Self::OtherCluster { .. } => "other-cluster",
            Self::Nameless => "nameless",
            Self::WrongNode { .. } | Self::MemberOverTcp(_) => "wrong-node",
            Self::Unexpected { .. } => "unexpected-node",
            Self::StaleEpoch { .. } => "stale-epoch",
            Self::DuplicateNode(_) => "duplicate-node-id",
            Self::TooManyPeers => "too-many-peers",
            Self::TooManyConnections(..) => "too-many-guests",
            Self::Removed(_) => "removed",
            Self::Revoked(..) => "revoked",
            Self::Expired(_) => "expired",
            Self::Untrusted(_) => "untrusted",
            Self::NotANode(_) => "not-a-node",
            Self::TooManyJoins => "too-many-strangers",
            Self::Throttled => "throttled",
            Self::ShuttingDown => "shutting-down",
        }
    }

    /// Holder of the refused certificate, if it is valid apart from the reason.
    pub(super) const fn subject(&self) -> Option<&Subject> {
        match self {
            Self::TooManyConnections(subject, _)
            | Self::Removed(subject)
            | Self::Revoked(subject, _)
            | Self::Expired(subject)
            | Self::Untrusted(subject)
            | Self::MemberOverTcp(subject)
            | Self::NotANode(subject) => Some(subject),
            _ => None,
        }
    }

    /// Whether the refusal occurs in normal operation and needs no warning.
    pub(super) const fn is_expected(&self) -> bool {
        matches!(self, Self::ShuttingDown | Self::Unexpected { .. })
    }

    /// Whether retries cannot succeed until one side changes its configuration or release.
    pub(super) const fn is_incompatible(code: u32) -> bool {
        matches!(code, close::VERSION | close::OTHER_CLUSTER)
    }
}

/// Remedy for nodes without a common protocol version.
const fn version_remedy(ours: Versions, theirs: Versions) -> &'static str {
    // Release 0.1.5 is the first with version 2, and the last with version 1.
    if ours.1 < 2 || theirs.1 < 2 {
        "upgrade every node and client to release 0.1.5 first"
    } else {
        "upgrade one release at a time"
    }
}

impl Purpose {
    /// Label of the connection in metrics.
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Main => "main",
            Self::Bulk => "bulk",
            Self::Discover => "discover",
        }
    }
}

impl Hello {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(LEN);
        out.put_slice(MAGIC);
        out.put_u16(self.versions.0);
        out.put_u16(self.versions.1);
        out.put_u8(match self.purpose {
            Purpose::Main => 0,
            Purpose::Bulk => 1,
            Purpose::Discover => 2,
        });
        out.put_slice(&self.cluster.to_bytes());
        out.put_u64(self.identity.node);
        out.put_slice(&self.identity.instance.to_bytes());
        out.put_u64(self.identity.boot_epoch.0);
        match self.observed.ip() {
            IpAddr::V4(ip) => {
                out.put_u8(4);
                out.put_slice(&ip.octets());
                out.put_bytes(0, 12);
            }
            IpAddr::V6(ip) => {
                out.put_u8(6);
                out.put_slice(&ip.octets());
            }
        }
        out.put_u16(self.observed.port());
        if let Some(answers) = &self.early_answers {
            answers.encode(&mut out);
        }
        out
    }

    /// Decodes a hello for a node with the protocol versions `ours`. Ignores bytes appended by later
    /// versions.
    ///
    /// Magic and versions have the same layout in every version, so an incompatible peer gets a version
    /// error.
    pub(super) fn decode(bytes: &[u8], ours: Versions) -> Result<Self, Refusal> {
        let mut head = bytes.get(..HEAD_LEN).ok_or(Refusal::Malformed)?;
        if head.copy_to_bytes(MAGIC.len()) != MAGIC[..] {
            return Err(Refusal::Malformed);
        }
        let versions = (head.get_u16(), head.get_u16());
        if versions.0 > versions.1 {
            return Err(Refusal::Malformed);
        }
        if versions.0 > ours.1 || versions.1 < ours.0 {
            let theirs = versions;
            return Err(Refusal::Version { ours, theirs });
        }
        let mut fixed = bytes.get(HEAD_LEN..LEN).ok_or(Refusal::Malformed)?;
        let purpose = match fixed.get_u8() {
            0 => Purpose::Main,
            1 => Purpose::Bulk,
            2 => Purpose::Discover,
            _ => return Err(Refusal::Malformed),
        };
        let cluster = ClusterId::from_bytes(fixed.get_u128().to_be_bytes());
        let identity = PeerIdentity {
            node: fixed.get_u64(),
            instance: InstanceId::from_bytes(fixed.get_u128().to_be_bytes()),
            boot_epoch: BootEpoch(fixed.get_u64()),
        };
        let family = fixed.get_u8();
        let ip = fixed.get_u128();
        let ip = match family {
            4 => {
                let [a, b, c, d, ..] = ip.to_be_bytes();
                IpAddr::V4(Ipv4Addr::new(a, b, c, d))
            }
            6 => IpAddr::V6(Ipv6Addr::from_bits(ip)),
            _ => return Err(Refusal::Malformed),
        };
        Ok(Self {
            versions,
            purpose,
            cluster,
            identity,
            observed: SocketAddr::new(ip, fixed.get_u16()),
            early_answers: bytes.get(LEN..).and_then(EarlyAnswers::decode),
        })
    }
}

/// Writes a hello after its length in two bytes. The stream stays open.
pub(super) async fn write_hello(stream: &mut SendStream, hello: &Hello) -> io::Result<()> {
    let body = hello.encode();
    let len = u16::try_from(body.len()).map_err(io::Error::other)?;
    Ok(stream
        .write_all(&[&len.to_be_bytes(), body.as_slice()].concat())
        .await?)
}

/// Reads the output of [`write_hello`].
pub(super) async fn read_hello(stream: &mut RecvStream) -> io::Result<Vec<u8>> {
    let mut len = [0; 2];
    stream.read_exact(&mut len).await?;
    let len = usize::from(u16::from_be_bytes(len));
    if len > MAX_LEN {
        return Err(io::Error::other("the hello is too long"));
    }
    let mut body = vec![0; len];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// Implementation of [`crate::fuzzing::hello`].
#[cfg(feature = "fuzzing")]
pub(crate) fn read_hello_again(bytes: &[u8]) -> Option<Vec<u8>> {
    Hello::decode(bytes, VERSIONS).ok().map(|hello| hello.encode())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn hello() -> Hello {
        Hello {
            versions: VERSIONS,
            purpose: Purpose::Bulk,
            cluster: ClusterId::from_bytes([1; 16]),
            identity: PeerIdentity {
                node: 2,
                instance: InstanceId::from_bytes([3; 16]),
                boot_epoch: BootEpoch(4),
            },
            observed: "10.0.0.5:9093".parse().unwrap(),
            early_answers: None,
        }
    }

    /// See `docs/formats/wire.md`.
    #[test]
    fn golden_vector() {
        let hex: String = hello()
            .encode()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let expected = [
            "5256564e",
            "0002",
            "0003",
            "01",
            "01010101010101010101010101010101",
            "0000000000000002",
            "03030303030303030303030303030303",
            "0000000000000004",
            "04",
            "0a000005000000000000000000000000",
            "2385",
        ];
        assert_eq!(hex, expected.concat());
    }

    #[test]
    fn a_hello_is_decoded_as_encoded_and_may_be_longer_in_later_versions() {
        let v6 = Hello {
            observed: "[fe80::1]:1".parse().unwrap(),
            ..hello()
        };
        for sent in [hello(), v6] {
            let mut bytes = sent.encode();
            assert_eq!(bytes.len(), LEN);
            assert_eq!(Hello::decode(&bytes, VERSIONS), Ok(sent.clone()));
            bytes.extend(b"later");
            assert_eq!(Hello::decode(&bytes, VERSIONS), Ok(sent));
        }
    }

    #[test]
    fn invalid_hellos_are_refused() {
        let check = |at: usize, byte, expected| {
            let mut bytes = hello().encode();
            bytes[at] = byte;
            assert_eq!(Hello::decode(&bytes, VERSIONS), Err(expected));
        };
        check(0, b'X', Refusal::Malformed);
        check(5, 4, Refusal::Malformed);
        check(8, 3, Refusal::Malformed);
        check(LEN - 19, 5, Refusal::Malformed);
        let future = Hello {
            versions: (4, 5),
            ..hello()
        };
        let refused = Refusal::Version {
            ours: VERSIONS,
            theirs: (4, 5),
        };
        // The versions are read first, whatever the length.
        for len in [HEAD_LEN, LEN] {
            let bytes = &future.encode()[..len];
            assert_eq!(Hello::decode(bytes, VERSIONS), Err(refused.clone()));
        }
        let range = Hello {
            versions: (0, 2),
            ..hello()
        };
        assert!(Hello::decode(&range.encode(), VERSIONS).is_ok());
        assert_eq!(
            Hello::decode(&hello().encode()[..LEN - 1], VERSIONS),
            Err(Refusal::Malformed)
        );
    }

    #[test]
    fn a_refused_version_names_the_remedy() {
        let text = |theirs| {
            Refusal::Version {
                ours: VERSIONS,
                theirs,
            }
            .to_string()
        };
        assert!(text((1, 1)).contains("0.1.5 first"), "{}", text((1, 1)));
        assert!(text((4, 5)).contains("one release at a time"), "{}", text((4, 5)));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Hello::decode(&bytes, VERSIONS);
            if let Some(start) = bytes.get_mut(..8) {
                start.copy_from_slice(b"RVVN\0\x02\0\x02");
            }
            let _ = Hello::decode(&bytes, VERSIONS);
        }
    }
}
