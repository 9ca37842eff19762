//! [`PeerReport`]: all that a node knows about one other, and the conclusions from it. Pure.

use std::time::Duration;

use rivven_partition::{Liveness, NodeStatus, Start};
use rivven_swim::{MemberState, MemberView};
use rivven_transport::LinkEstimate;
use serde::{Deserialize, Serialize};

use crate::{
    contacts::Answers,
    fitness::{judge::Fitness, ranking::Rank},
    reach::Reach,
};

pub use crate::fitness::ranking::Slowness;

/// Time for gossip to discover the nodes that this one is connected to. The node is not ready earlier, so that a
/// program that waits for readiness finds the members. After this time gossip counts as blocked, which does not affect
/// readiness.
pub const GOSSIP_GRACE: Duration = Duration::from_secs(3);

/// Observations of one peer.
#[derive(Clone, Debug, Default)]
pub struct PeerReport {
    /// State according to gossip, which may be that of an earlier process.
    pub(crate) gossip: Option<MemberView>,
    /// Whether this node has a connection to the peer.
    pub(crate) is_connected: bool,
    /// Results of the regular calls; `None` if this node does not call the peer.
    pub answers: Option<Answers>,
    /// Result of the failure detector. Only the controller has one.
    pub(crate) reach: Option<Reach>,
    /// Comparison of its disk and its lease with those of the others. Only on the controller.
    pub(crate) fitness: Option<Judged>,
    /// Comparison of its speed and its outages with those of the others. Only on the controller.
    pub(crate) rank: Rank,
}

/// Fitness of one process of a node. It says nothing about a later process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Judged {
    pub(crate) start: Start,
    pub(crate) fitness: Fitness,
}

/// [`PeerReport`] as a part of a health report. Missing fields have their defaults, and unknown ones are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerSummary {
    is_connected: bool,
    round_trip_us: Option<u64>,
    /// Largest UDP payload that is known to pass.
    packet_bytes: Option<u16>,
    clock_ahead_ms: Option<i64>,
    /// Conclusions of the controller.
    reach: Option<String>,
    fitness: Option<String>,
    /// Way in which the controller finds the peer clearly worse than the others.
    pub slowness: Option<Slowness>,
    is_avoided: bool,
}

impl PeerReport {
    pub(crate) fn summary(&self, link: Option<LinkEstimate>) -> PeerSummary {
        PeerSummary {
            is_connected: self.is_connected,
            round_trip_us: link.and_then(|link| link.round_trip.as_micros().try_into().ok()),
            packet_bytes: link.and_then(|link| link.packet_bytes),
            clock_ahead_ms: self
                .answers
                .as_ref()
                .and_then(|answers| answers.ahead_ms?.checked_neg()),
            reach: self.reach.map(|reach| format!("{reach:?}")),
            fitness: self
                .fitness
                .map(|judged| judged.fitness.reported_name().to_owned()),
            slowness: self.rank.slowness,
            is_avoided: self.rank.is_avoided,
        }
    }

    /// Liveness according to gossip, or according to the connection if gossip does not know the node.
    pub(crate) fn liveness(&self) -> Liveness {
        match self.gossip.as_ref().map(|view| view.state) {
            Some(MemberState::Alive) => Liveness::Alive,
            Some(MemberState::Suspect) => Liveness::Suspect,
            Some(MemberState::Dead) => Liveness::Dead,
            Some(MemberState::Left) => Liveness::Left,
            None if self.is_connected => Liveness::Alive,
            None => Liveness::Unknown,
        }
    }

    /// Whether neither gossip nor calls reach the peer from a node that has run for `age`.
    pub(crate) fn is_gone(&self, age: Duration) -> bool {
        match self.liveness() {
            Liveness::Dead | Liveness::Left => true,
            // After a restart of the whole cluster, gossip never discovers nodes that did not return.
            Liveness::Unknown => age >= GOSSIP_GRACE,
            Liveness::Alive | Liveness::Suspect => self
                .answers
                .as_ref()
                .is_some_and(|answers| answers.silence.is_some()),
        }
    }

    /// Liveness of the registered process `start` for the controller, to which only a node that can serve is alive.
    ///
    /// `leads` says whether the node leads partitions. Once `grace_over`, a process that gossip has never seen counts as
    /// dead.
    pub fn service(&self, start: Start, status: NodeStatus, leads: bool, grace_over: bool) -> Liveness {
        // Gossip and the judge may still describe an earlier process of the node.
        let view = self.gossip.as_ref();
        let view = view.filter(|view| view.instance == start.instance && view.boot_epoch >= start.boot_epoch);
        let judged = self.fitness.filter(|judged| judged.start == start);

        let reach = self.reach.unwrap_or(unchecked(status));
        let seen = liveness(evidence(view, grace_over), reach);
        let fitness = judged.map_or(Fitness::Unknown, |judged| judged.fitness);
        serving(seen, fitness, status, leads)
    }
}

/// Liveness of a member according to gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    /// The member is alive, or its state is not certain.
    Here(Liveness),
    /// The member is believed dead or gone. Counts only if it does not answer the controller either.
    Gone(Liveness),
}

/// Conclusion about a node that was not checked: gossip decides, except that it gets time to learn of a new node.
const fn unchecked(status: NodeStatus) -> Reach {
    match status {
        NodeStatus::Joining => Reach::Answers,
        NodeStatus::Active | NodeStatus::Draining | NodeStatus::Down | NodeStatus::Removed => {
            Reach::Unreachable
        }
    }
}

/// Liveness of a node that gossip and the controller's own checks describe. A node that answers is never dead, and one
/// that is being checked keeps its partitions until the result.
const fn liveness(gossip: Evidence, reach: Reach) -> Liveness {
    match (reach, gossip) {
        (Reach::Answers | Reach::Unreachable, Evidence::Here(seen))
        | (Reach::Unreachable | Reach::Lost, Evidence::Gone(seen)) => seen,
        (Reach::Answers, Evidence::Gone(_)) | (Reach::Unsure, _) => Liveness::Suspect,
        (Reach::Lost, Evidence::Here(_)) => Liveness::Dead,
    }
}

/// Lowers the liveness `seen` by the fitness of the node, so that only a node that can serve counts as alive.
///
/// A node that is down must prove that it is fit. So it stays down under a new controller, which knows nothing yet.
const fn serving(seen: Liveness, fitness: Fitness, status: NodeStatus, leads: bool) -> Liveness {
    match (seen, fitness, status) {
        (Liveness::Dead | Liveness::Left, ..) | (_, Fitness::Fit, _) => seen,
        // A drained node renews nothing while it restarts.
        (_, Fitness::LeaseLapsed, NodeStatus::Draining) if !leads => Liveness::Suspect,
        (_, Fitness::LeaseLapsed | Fitness::DiskHung, _) | (_, Fitness::Suspect, NodeStatus::Down) => {
            Liveness::Dead
        }
        // A node that has just returned gets no leaders yet, but stays in sync where a leader has admitted it.
        (_, Fitness::Suspect, _) | (_, Fitness::Unknown, NodeStatus::Down) => Liveness::Suspect,
        (_, Fitness::Unknown, _) => seen,
    }
}

/// Evidence from the gossip view of a member; `view` excludes news about its earlier starts.
fn evidence(view: Option<&MemberView>, grace_over: bool) -> Evidence {
    let Some(view) = view else {
        return if grace_over {
            Evidence::Gone(Liveness::Dead)
        } else {
            Evidence::Here(Liveness::Unknown)
        };
    };
    match view.state {
        MemberState::Alive => Evidence::Here(Liveness::Alive),
        MemberState::Suspect if view.confirmed => Evidence::Gone(Liveness::Dead),
        MemberState::Suspect => Evidence::Here(Liveness::Suspect),
        MemberState::Dead => Evidence::Gone(Liveness::Dead),
        MemberState::Left => Evidence::Gone(Liveness::Left),
    }
}

#[cfg(test)]
mod tests {
    use rivven_types::{BootEpoch, InstanceId};

    use super::*;

    const fn start(boot: u64) -> Start {
        Start {
            node: 2,
            instance: InstanceId::from_bytes([2; 16]),
            boot_epoch: BootEpoch(boot),
        }
    }

    #[test]
    fn a_hung_disk_counts_only_against_the_process_that_had_it() {
        let report = PeerReport {
            reach: Some(Reach::Answers),
            fitness: Some(Judged {
                start: start(1),
                fitness: Fitness::DiskHung,
            }),
            ..PeerReport::default()
        };
        let service = |boot| report.service(start(boot), NodeStatus::Active, true, false);
        assert_eq!([1, 2].map(service), [Liveness::Dead, Liveness::Unknown]);
    }

    #[test]
    fn a_peer_is_gone_if_it_is_silent_or_was_never_found() {
        let is_gone = |is_connected, silence: Option<&str>, age| {
            let answers = Some(Answers {
                unheard: Duration::ZERO,
                silence: silence.map(str::to_owned),
                ahead_ms: None,
            });
            let report = PeerReport {
                is_connected,
                answers,
                ..PeerReport::default()
            };
            report.is_gone(age)
        };
        assert!(!is_gone(true, None, GOSSIP_GRACE));
        assert!(is_gone(true, Some("timed out"), Duration::ZERO));
        assert!(!is_gone(false, Some("timed out"), Duration::ZERO));
        assert!(is_gone(false, None, GOSSIP_GRACE));
    }
}
