//! [`MemberView`]: public view of a member; `Member`: internal state of a member.

mod addr;

use alloc::vec::Vec;
use core::{net::SocketAddr, time::Duration};

use rivven_types::{BootEpoch, InstanceId, NodeId, internal::SplitMix64};
use serde::{Deserialize, Serialize};

use self::addr::CompactAddr;
use crate::{Incarnation, meta::Meta};

/// State of a member. Within an incarnation, a later state replaces an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberState {
    /// The member answers probes, or has not failed any.
    Alive,
    /// Some member could not reach this one.
    Suspect,
    /// The suspicion has timed out.
    Dead,
    /// The member has left gracefully.
    Left,
}

impl MemberState {
    /// Returns whether the member is in the cluster: alive or suspect.
    #[must_use]
    pub const fn is_live(self) -> bool {
        match self {
            Self::Alive | Self::Suspect => true,
            Self::Dead | Self::Left => false,
        }
    }
}

/// Health of a live member. Not part of the membership: data need not move because of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub enum Health {
    /// The member works normally.
    #[default]
    Good,
    /// The member reports that it is overloaded or badly connected, or it keeps having to refute reports of its death
    /// or suspicions by several members. Prefer other members for new work.
    Degraded,
}

/// Public view of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberView {
    /// Id of the node.
    pub node: NodeId,
    /// Id of the data directory.
    pub instance: InstanceId,
    /// Number of the start.
    pub boot_epoch: BootEpoch,
    /// Incarnation of this view; a higher one is newer.
    pub incarnation: Incarnation,
    /// State of the member.
    pub state: MemberState,
    /// True if enough members have independently accused the suspect. Always false in other states.
    pub confirmed: bool,
    /// Health of the member.
    pub health: Health,
    /// Gossip address of the member. For this node itself: the advertised address, or the bound one until peers have
    /// reported the address that they observe.
    pub addr: SocketAddr,
    /// Metadata that the member publishes; empty until it is known.
    pub meta: Vec<u8>,
}

/// Smoothed round-trip time and its deviation (RFC 6298, section 2), in units of 16 microseconds.
///
/// Two bytes each cover one second, longer than any timeout derived from them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rtt {
    smoothed: u16,
    deviation: u16,
}

impl Rtt {
    const UNIT_MICROS: u64 = 16;

    pub(crate) fn sample(&mut self, rtt: Duration) {
        let units = rtt.as_micros() / u128::from(Self::UNIT_MICROS);
        let rtt = u16::try_from(units).unwrap_or(u16::MAX).max(1);
        if self.smoothed == 0 {
            (self.smoothed, self.deviation) = (rtt, rtt / 2);
            return;
        }
        self.deviation = self.deviation - self.deviation / 4 + self.smoothed.abs_diff(rtt) / 4;
        self.smoothed = (self.smoothed - self.smoothed / 8).saturating_add(rtt / 8).max(1);
    }

    /// Retransmission timeout, `srtt + 4 * var`; `None` before the first sample.
    pub(crate) fn timeout(self) -> Option<Duration> {
        let units = u64::from(self.smoothed) + 4 * u64::from(self.deviation);
        (self.smoothed > 0).then(|| Duration::from_micros(units * Self::UNIT_MICROS))
    }
}

/// State of another member, except for its suspicion and its timers.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) node: NodeId,
    pub(crate) instance: InstanceId,
    pub(crate) incarnation: Incarnation,
    pub(crate) meta: Meta,
    pub(crate) addr: CompactAddr,
    pub(crate) rtt: Rtt,
    /// Index in the table's list of live or of gone members.
    pub(crate) list_index: u32,
    pub(crate) state: MemberState,
    /// Health that the member reports of itself.
    pub(crate) reported_health: Health,
    /// Health derived from observed flapping.
    pub(crate) observed_health: Health,
}

impl Member {
    pub(crate) const fn is_live(&self) -> bool {
        self.state.is_live()
    }

    /// Version of this state: an update about the member applies if its version is higher.
    pub(crate) const fn version(&self) -> (Incarnation, MemberState) {
        (self.incarnation, self.state)
    }

    pub(crate) fn socket_addr(&self) -> SocketAddr {
        self.addr.into()
    }

    pub(crate) fn health(&self) -> Health {
        self.reported_health.max(self.observed_health)
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        let described = self.state == MemberState::Alive && self.meta.is_described();
        fingerprint(self.node, self.incarnation, self.state, described)
    }

    pub(crate) fn view(&self, confirmed: bool) -> MemberView {
        MemberView {
            node: self.node,
            instance: self.instance,
            boot_epoch: self.incarnation.boot_epoch(),
            incarnation: self.incarnation,
            state: self.state,
            confirmed,
            health: self.health(),
            addr: self.socket_addr(),
            meta: self.meta.bytes().unwrap_or_default().to_vec(),
        }
    }
}

/// Fingerprint of a member's state. The view digest is the wrapping sum of all fingerprints, so equal views have equal
/// digests.
///
/// Part of the wire format. Metadata counts only as known or unknown, because it never changes within an incarnation.
pub(crate) const fn fingerprint(
    node: NodeId,
    incarnation: Incarnation,
    state: MemberState,
    described: bool,
) -> u64 {
    let tag = (state as u64) << 1 | described as u64;
    let hash = SplitMix64::mix(node ^ 0x7269_7676_656e_7377);
    let hash = SplitMix64::mix(hash ^ incarnation.boot_epoch().0);
    let hash = SplitMix64::mix(hash ^ incarnation.refutations());
    SplitMix64::mix(hash ^ tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_takes_at_most_88_bytes() {
        assert!(size_of::<Member>() <= 88, "{}", size_of::<Member>());
    }

    #[test]
    fn timeouts_follow_the_round_trip_time() {
        let mut rtt = Rtt::default();
        assert_eq!(rtt.timeout(), None);
        rtt.sample(Duration::from_millis(8));
        assert_eq!(rtt.timeout(), Some(Duration::from_millis(24)));
        for _ in 0..100 {
            rtt.sample(Duration::from_millis(8));
        }
        let steady = rtt.timeout().unwrap();
        assert!(
            (Duration::from_millis(7)..Duration::from_millis(10)).contains(&steady),
            "{steady:?}"
        );
        rtt.sample(Duration::from_secs(9));
        assert!(rtt.timeout().unwrap() > Duration::from_millis(500));
    }
}
