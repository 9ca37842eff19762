//! Founding: agreement on the initial members, accepted durably by each of them before Raft starts.
//!
//! Rules:
//! - The *founders* are the ids 1 to N if `raft.founders` is N. Otherwise they are this node and the nodes that answer,
//!   identified by certificate, at the addresses in `raft.peers`, one address each ([`Rule`]).
//! - The lowest id proposes a founding with a random id once all founders have answered, all agree on the same set, and
//!   no node that answers belongs to a founding already (`plan`).
//! - It proposes only after a one-time act of an operator (`permit`).
//! - Each data directory accepts at most one founding in its lifetime. It does so durably before it answers, and only
//!   if the node would have proposed the same founders (`accept`).
//! - The lowest id initialises Raft only after all founders have accepted. A node takes part in Raft only after it has
//!   accepted, so an empty disk under a known id can neither vote nor be elected.
//! - A node that discovers a founding that does not include it asks to join that cluster, and accepts the founding once
//!   the cluster has admitted it.
//!
//! With `raft.founders` every founding includes node 1, whose data directory accepts only one: there are never two
//! foundings, whatever the addresses resolve to and whichever nodes are missing.

pub(super) mod accept;
pub(super) mod discovery;
pub(crate) mod file;
mod founders;
pub(crate) mod other_side;
pub(crate) mod permit;
pub(super) mod plan;
mod resolver;
pub(crate) mod rival;
#[cfg(test)]
mod simulation;
pub(crate) mod starts;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use rivven_cluster_config::settings::Rule;
use rivven_transport::{LocalIdentity, methods};
use rivven_types::{InstanceId, NodeId, PeerAddr};
use serde::{Deserialize, Serialize};

pub use self::founders::Founders;
pub use self::other_side::Sides;
use self::permit::PermitState;
pub(crate) use self::resolver::Resolver;
pub use self::starts::Starts;

/// Maximum size in bytes of the messages below: enough for the maximum number of founders with the longest host names.
pub(crate) const MAX_MESSAGE: usize = 64 * 1024;

/// Maximum number of abandoned foundings recorded in a founding; the oldest are dropped first. Nodes of a dropped one
/// are refused too, but with an error about two clusters instead of a recovery.
const MAX_PREDECESSORS: usize = 16;

/// Position of the version in a UUID (RFC 9562, section 4.2), and the version of an id with a time.
const VERSION_SHIFT: u32 = 76;
const TIMED_VERSION: u128 = 8;

/// Bits of a founding id that hold its time.
const TIME_MASK: u128 = (1 << 48) - 1;

/// Id of a founding. It distinguishes clusters under one certificate authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingId(pub(crate) InstanceId);

impl FoundingId {
    pub(crate) const fn from_random(random: [u8; 16]) -> Self {
        Self(InstanceId::from_random(random))
    }

    /// Id of a founding at `unix_ms`: a UUID of version 8 that ends with the time, so that all
    /// members agree on the age.
    pub(crate) fn at(unix_ms: u64, random: [u8; 16]) -> Self {
        let bits = u128::from_be_bytes(Self::from_random(random).0.to_bytes());
        let kept = bits & !(0xf << VERSION_SHIFT) & !TIME_MASK;
        let bits = kept | (TIMED_VERSION << VERSION_SHIFT) | (u128::from(unix_ms) & TIME_MASK);
        Self(InstanceId::from_bytes(bits.to_be_bytes()))
    }

    /// Time of the founding by the clock of its proposer; `None` if that ran an earlier release.
    pub(crate) fn unix_ms(self) -> Option<u64> {
        let bits = u128::from_be_bytes(self.0.to_bytes());
        let time = u64::try_from(bits & TIME_MASK).ok();
        time.filter(|_| (bits >> VERSION_SHIFT) & 0xf == TIMED_VERSION)
    }
}

impl fmt::Display for FoundingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Data directories of nodes by node id.
pub(crate) type Instances = BTreeMap<NodeId, InstanceId>;

/// Founder: its data directory and address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Founder {
    pub(crate) instance: InstanceId,
    pub(crate) addr: PeerAddr,
}

/// Founding: its id and the founders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founding {
    /// Random id, which tells two histories under one authority apart.
    pub id: FoundingId,
    pub(crate) founders: BTreeMap<NodeId, Founder>,
    /// Foundings of the same cluster that recoveries abandoned, newest first.
    pub(crate) predecessors: Vec<FoundingId>,
}

impl Founding {
    /// Initial founding of a cluster.
    pub(crate) const fn new(id: FoundingId, founders: BTreeMap<NodeId, Founder>) -> Self {
        Self {
            id,
            founders,
            predecessors: Vec::new(),
        }
    }

    pub(crate) fn instances(&self) -> Instances {
        self.founders
            .iter()
            .map(|(node, founder)| (*node, founder.instance))
            .collect()
    }

    pub(crate) fn lowest(&self) -> Option<NodeId> {
        self.founders.keys().next().copied()
    }

    /// Whether this data directory is a founder, as opposed to another one with the same node id.
    pub(crate) fn names(&self, local: &LocalIdentity) -> bool {
        let founder = self.founders.get(&local.node);
        founder.is_some_and(|founder| founder.instance == local.instance)
    }

    /// Whether this node proposes the founding and initialises Raft.
    pub(crate) fn is_led_by(&self, local: &LocalIdentity) -> bool {
        self.lowest() == Some(local.node) && self.names(local)
    }

    /// Founding of a recovery, with `founder` as the only survivor.
    pub(crate) fn recovered(id: FoundingId, founder: (NodeId, Founder), before: Option<&Self>) -> Self {
        let given_up = before.into_iter().flat_map(|before| {
            let older = before.predecessors.iter().copied();
            std::iter::once(before.id).chain(older)
        });
        Self {
            id,
            founders: BTreeMap::from([founder]),
            predecessors: given_up.take(MAX_PREDECESSORS).collect(),
        }
    }

    /// Whether this founding results from a recovery that abandoned `other`.
    fn succeeds(&self, other: &Self) -> bool {
        self.predecessors.contains(&other.id)
    }

    /// Id of this founding, followed by those that it was recovered from.
    pub fn lineage(&self) -> Vec<InstanceId> {
        let ids = std::iter::once(&self.id).chain(&self.predecessors);
        ids.map(|id| id.0).collect()
    }

    /// Whether the two are different clusters, neither of which is a recovery of the other.
    pub(crate) fn is_rival_of(&self, other: &Self) -> bool {
        self.id != other.id && !self.succeeds(other) && !other.succeeds(self)
    }

    /// Equality without addresses, which may change.
    fn is_same(&self, other: &Self) -> bool {
        self.id == other.id && self.instances() == other.instances()
    }
}

/// Progress of a node in the founding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum View {
    /// Some addresses have not answered.
    Looking,
    /// All founders have answered.
    Resolved(Instances),
    /// The node accepted this founding.
    Accepted(Founding),
}

/// Configuration and discoveries of a node without a founding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) rule: Rule,
    /// Whether the node discovered a cluster and asks to join it.
    pub(crate) joins: bool,
    /// Address at which peers reach the node, if known.
    pub(crate) addr: Option<PeerAddr>,
    /// Nodes that answered at each configured address.
    pub(crate) nodes_at: BTreeMap<PeerAddr, BTreeSet<NodeId>>,
}

methods! {
    /// Call that exchanges [`View`]s.
    pub(crate) Introduce = 0x0201, "cluster.introduce", Control, MAX_MESSAGE => MAX_MESSAGE, View => View;
    /// Call that asks a founder to accept a founding durably.
    pub(crate) Propose = 0x0202, "cluster.found", Control, MAX_MESSAGE => 0, Founding => ();
    /// Call that requests a [`Report`].
    pub(crate) Compare = 0x0205, "cluster.compare-founders", Control, 0 => MAX_MESSAGE, () => Option<Report>;
    /// Call that requests a [`PermitState`]. Nodes of 0.1.5 do not know it, and need no permit.
    pub(crate) AskPermit = 0x0248, "cluster.permit", Control, 0 => 16, () => PermitState;
}
