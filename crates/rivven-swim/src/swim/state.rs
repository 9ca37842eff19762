//! Parts of the state of [`Swim`](super::Swim).

use alloc::{collections::BTreeMap, vec::Vec};
use core::{net::SocketAddr, time::Duration};

use rivven_types::{NodeId, internal::Backoff};

use crate::{Health, Identity, Incarnation, MemberState, Settings, Time, meta::MetaDigest};

/// State that this node publishes about itself.
#[derive(Clone, Debug)]
pub(super) struct LocalMember {
    pub(super) identity: Identity,
    pub(super) incarnation: Incarnation,
    /// `None` until an address is configured or observed.
    pub(super) addr: Option<SocketAddr>,
    pub(super) meta: Vec<u8>,
    pub(super) meta_digest: MetaDigest,
    pub(super) health: Health,
    pub(super) health_since: Time,
    pub(super) leaving: bool,
    pub(super) fingerprint: u64,
    pub(super) next_broadcast: u32,
}

impl LocalMember {
    pub(super) fn new(identity: Identity, addr: Option<SocketAddr>, meta: &[u8], now: Time) -> Self {
        Self {
            identity,
            incarnation: Incarnation::first(identity.boot_epoch),
            addr,
            meta: meta.to_vec(),
            meta_digest: MetaDigest::of(meta),
            health: Health::Good,
            health_since: now,
            leaving: false,
            fingerprint: 0,
            next_broadcast: 0,
        }
    }

    pub(super) const fn state(&self) -> MemberState {
        if self.leaving {
            MemberState::Left
        } else {
            MemberState::Alive
        }
    }
}

/// Probe in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub(super) target: NodeId,
    /// Incarnation at the start of the probe: a member that has refuted since then is not accused.
    pub(super) incarnation: Incarnation,
    pub(super) sent: Time,
    /// Timeout of the first stage.
    pub(super) timeout: Duration,
    pub(super) stage: Stage,
}

/// Stage of a probe. Each lost datagram costs one stage. With 10 % loss, few probes reach the helpers, and hardly any
/// need a stream.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stage {
    /// Waiting for the answer to the first ping.
    Direct,
    /// Waiting for the answer to a repeated ping.
    Repeat,
    /// Waiting for helpers, after a third ping.
    Indirect { asked: u32, nacks: u32 },
    /// Waiting for helpers and for the answer to a ping over a stream.
    Stream { asked: u32, nacks: u32 },
    /// Indirect probe for another member, which uses the number `seq` for it.
    Relay { to: SocketAddr, asker: NodeId, seq: u32 },
    /// Ping to a dead or departed member. A missing answer has no effect.
    Heal,
}

impl Stage {
    pub(super) const fn is_own(self) -> bool {
        match self {
            Self::Direct | Self::Repeat | Self::Indirect { .. } | Self::Stream { .. } => true,
            Self::Relay { .. } | Self::Heal => false,
        }
    }
}

/// Request for a page in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pull {
    pub(super) to: SocketAddr,
    /// Node id of the peer, once it has answered.
    pub(super) node: Option<NodeId>,
    pub(super) after: Option<NodeId>,
    /// True if only differing buckets are requested.
    pub(super) compares: bool,
    /// True if streams may be used.
    pub(super) streams: bool,
    pub(super) tries: u32,
    pub(super) pages: u32,
}

/// Timing of pulls.
#[derive(Clone, Copy, Debug)]
pub(super) struct PullState {
    /// Delay before the known peers are contacted again while this node has no other members.
    pub(super) seed_backoff: Backoff,
    /// Earliest time of the next pull because of different views.
    pub(super) not_before: Time,
    /// Time since which all compared views differed.
    pub(super) differs_since: Option<Time>,
    /// Number of pulls started.
    pub(super) begun: u64,
}

impl PullState {
    pub(super) const fn new(settings: &Settings) -> Self {
        Self {
            seed_backoff: Backoff::new(settings.period, settings.period.saturating_mul(5)),
            not_before: Time::ZERO,
            differs_since: None,
            begun: 0,
        }
    }
}

/// Delay of pulls from a member whose view differed at the last pull.
#[derive(Clone, Copy, Debug)]
pub(super) struct PullDelay {
    pub(super) not_before: Time,
    pub(super) spacing: Backoff,
}

/// Fetches in progress and waiting fetches, at most one per member.
#[derive(Clone, Debug, Default)]
pub(super) struct Fetches {
    pub(super) all: BTreeMap<NodeId, Fetch>,
    pub(super) active: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Fetch {
    pub(super) digest: MetaDigest,
    /// Content received so far.
    pub(super) bytes: Vec<u8>,
    pub(super) tries: u32,
    pub(super) active: bool,
}

/// Problem with a node id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Problem {
    /// Two data directories use the id.
    Conflict,
    /// A later start of the data directory is known.
    Superseded,
}
