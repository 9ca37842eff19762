//! Decision on the next step of a key rotation, as a function of acknowledgements and elapsed time.

use std::time::Duration;

use crate::datagram::{KeyRing, RingVersion};

/// Timing of key rotations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RotationPolicy {
    /// Age at which a key is replaced. Default: 24 hours.
    pub interval: Duration,
    /// Time for which a replaced key still opens datagrams that are under way. Default: 60 seconds.
    ///
    /// Live members that have not acknowledged the new key extend it.
    pub grace: Duration,
    /// Longest time for which an urgent rotation waits for a live member that does not answer. Default: 60
    /// seconds. After that, the member cannot open datagrams until it fetches the new keys: it may be the
    /// node to exclude.
    pub urgent_wait: Duration,
}

impl Default for RotationPolicy {
    fn default() -> Self {
        Self {
            interval: Duration::from_hours(24),
            grace: Duration::from_secs(60),
            urgent_wait: Duration::from_secs(60),
        }
    }
}

/// Last known key ring of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Answer {
    /// No answer yet.
    #[default]
    None,
    /// The member has no keys.
    Empty,
    /// The member holds this ring durably.
    Holds(RingVersion),
}

/// Member of the cluster, as input of [`plan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMember {
    /// Whether the member may be sealing datagrams. Dead members fetch keys when they return.
    pub alive: bool,
    /// Last known key ring.
    pub answer: Answer,
}

/// Reasons for a new key other than its age.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyDemand {
    /// Request of an operator.
    pub by_hand: bool,
    /// Number of node removals in the cluster so far. A removed node still knows the keys of its time.
    ///
    /// Must never fall: a lower number after a node's return would hide the next removal.
    pub removals: u64,
}

/// Step of a key rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// Create the first key, because no node has any.
    Found,
    /// Distribute the next key.
    Stage {
        /// Whether the rotation is to exclude a removed node.
        urgent: bool,
    },
    /// Seal under the next key.
    Activate,
    /// Drop the previous key.
    Retire,
}

/// Decides the next step for `ring`, the newest ring known to the planning node; `None` to wait.
///
/// `members` are all members of the cluster, the planning node included. The decision is deterministic:
/// another node with the same ring and answers decides the same.
#[must_use]
pub fn plan(
    ring: Option<&KeyRing>,
    members: &[KeyMember],
    demand: KeyDemand,
    now_ms: u64,
    policy: &RotationPolicy,
) -> Option<KeyStep> {
    let Some(ring) = ring else {
        let none_has = members
            .iter()
            .all(|member| !matches!(member.answer, Answer::Holds(_)));
        let live = members.iter().all(|m| !m.alive || m.answer == Answer::Empty);
        return (none_has && live && most(members, Answer::Empty)).then_some(KeyStep::Found);
    };
    // Absolute difference, so a clock that was set back also lets time pass.
    let elapsed = Duration::from_millis(now_ms.abs_diff(ring.since_ms()));
    let held = Answer::Holds(ring.version());
    let all_live = members.iter().all(|m| !m.alive || m.answer == held);
    let is_overdue = ring.urgent() && elapsed >= policy.urgent_wait;
    if !most(members, held) || !(all_live || is_overdue) {
        return None;
    }
    if ring.next().is_some() {
        return Some(KeyStep::Activate);
    }
    let urgent = demand.by_hand || demand.removals > ring.removals();
    if ring.previous().is_some() && !urgent {
        return (elapsed >= policy.grace).then_some(KeyStep::Retire);
    }
    (urgent || elapsed >= policy.interval).then_some(KeyStep::Stage { urgent })
}

/// Whether a majority of all members gave this answer.
fn most(members: &[KeyMember], answer: Answer) -> bool {
    let gave = members.iter().filter(|member| member.answer == answer).count();
    gave * 2 > members.len()
}
