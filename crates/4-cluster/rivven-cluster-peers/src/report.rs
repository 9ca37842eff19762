//! [`PeerReport`]: everything that this node knows about one peer, and the conclusions drawn from that. Does no I/O.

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

/// After startup, gossip has this long to discover the nodes that this node is connected to.
///
/// Until gossip has discovered them, this node is not ready. A program that waits for readiness therefore finds the
/// members. After this grace period, gossip counts as blocked and no longer delays readiness.
pub const GOSSIP_GRACE: Duration = Duration::from_secs(3);

/// Observations of one peer.
#[derive(Clone, Debug, Default)]
pub struct PeerReport {
    /// State of the peer according to gossip. It may still describe an earlier process of the peer.
    pub(crate) gossip: Option<MemberView>,
    /// Whether this node has a connection to the peer.
    pub(crate) is_connected: bool,
    /// Results of this node's periodic calls to the peer; `None` if this node does not call the peer.
    pub answers: Option<Answers>,
    /// Result of the controller's failure detector for the peer. `None` unless this node is the controller.
    pub(crate) reach: Option<Reach>,
    /// Whether the peer's disk responds and the peer renews its lease. The controller judges this by comparison with
    /// the other nodes. Set only on the controller.
    pub(crate) fitness: Option<Judged>,
    /// Whether the peer is slower or less reliable than the other nodes. Set only on the controller.
    pub(crate) rank: Rank,
}

/// Fitness of a node: whether its disk and its lease work. It applies only to the process `start`, and so becomes
/// obsolete when the node restarts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Judged {
    pub(crate) start: Start,
    pub(crate) fitness: Fitness,
}

/// Form of a [`PeerReport`] that is sent in a health report. When it is deserialized, missing fields get their
/// defaults, and unknown fields are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerSummary {
    is_connected: bool,
    round_trip_us: Option<u64>,
    /// Largest UDP payload that is known to reach the peer, in bytes.
    packet_bytes: Option<u16>,
    clock_ahead_ms: Option<i64>,
    /// Whether the controller can reach the peer. This field and the fields below are filled in only if the reporting
    /// node is the controller.
    reach: Option<String>,
    fitness: Option<String>,
    /// Kind of slowness, if the controller finds the peer clearly slower or less reliable than the other nodes.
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

    /// Whether neither gossip nor calls reach the peer. `age` is the time since this node has started.
    pub(crate) fn is_gone(&self, age: Duration) -> bool {
        match self.liveness() {
            Liveness::Dead | Liveness::Left => true,
            // After a restart of the whole cluster, gossip never discovers the nodes that stayed down. Their liveness
            // remains unknown, so count them as gone after the grace period.
            Liveness::Unknown => age >= GOSSIP_GRACE,
            Liveness::Alive | Liveness::Suspect => self
                .answers
                .as_ref()
                .is_some_and(|answers| answers.silence.is_some()),
        }
    }

    /// Liveness of a node as the controller sees it. The controller counts a node as alive only if the node can also
    /// serve.
    ///
    /// `start` identifies the process that is registered for the node. `leads` says whether the node leads partitions.
    /// `grace_over` says whether gossip has had enough time to discover that process. After that time, gossip's verdict
    /// on an undiscovered process is "dead".
    pub fn service(&self, start: Start, status: NodeStatus, leads: bool, grace_over: bool) -> Liveness {
        // Ignore observations that were made before the node restarted.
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
    /// Gossip believes that the member is dead or has left. The controller accepts this verdict only if its own calls
    /// to the member fail too.
    Gone(Liveness),
}

/// Returns the reachability to assume for a node that the controller has not checked.
///
/// The default is `Unreachable`. That value alone does not make a node dead; it leaves the decision to gossip. A
/// joining node gets `Answers` instead, so that it does not count as dead before gossip has discovered it.
const fn unchecked(status: NodeStatus) -> Reach {
    match status {
        NodeStatus::Joining => Reach::Answers,
        NodeStatus::Active | NodeStatus::Draining | NodeStatus::Down | NodeStatus::Removed => {
            Reach::Unreachable
        }
    }
}

/// Derives the liveness of a node from gossip and from the controller's own attempts to reach the node.
///
/// A node that answers the controller never counts as dead. While the controller is still checking a silent node, that
/// node counts only as suspect, and so keeps its partitions.
const fn liveness(gossip: Evidence, reach: Reach) -> Liveness {
    match (reach, gossip) {
        (Reach::Answers | Reach::Unreachable, Evidence::Here(seen))
        | (Reach::Unreachable | Reach::Lost, Evidence::Gone(seen)) => seen,
        (Reach::Answers, Evidence::Gone(_)) | (Reach::Unsure, _) => Liveness::Suspect,
        (Reach::Lost, Evidence::Here(_)) => Liveness::Dead,
    }
}

/// Downgrades the liveness `seen` if the node may be unable to serve, because of its disk or its lease.
///
/// A node that is marked as down must prove to be `Fit` before it counts as alive again. An unknown fitness is not
/// enough. Otherwise each election would revive the node, because a new controller does not know any node's fitness
/// yet.
const fn serving(seen: Liveness, fitness: Fitness, status: NodeStatus, leads: bool) -> Liveness {
    match (seen, fitness, status) {
        (Liveness::Dead | Liveness::Left, ..) | (_, Fitness::Fit, _) => seen,
        // This node is drained, leads no partitions, and may be restarting. Its lease is expected to lapse during a
        // restart, so count the node only as suspect, not as dead.
        (_, Fitness::LeaseLapsed, NodeStatus::Draining) if !leads => Liveness::Suspect,
        (_, Fitness::LeaseLapsed | Fitness::DiskHung, _) | (_, Fitness::Suspect, NodeStatus::Down) => {
            Liveness::Dead
        }
        // Count a node that has just recovered as suspect, not as dead. That keeps the node from becoming a leader, but
        // lets it stay in the in-sync replicas once a partition leader has added it. A dead node would be removed from
        // them again.
        (_, Fitness::Suspect, _) | (_, Fitness::Unknown, NodeStatus::Down) => Liveness::Suspect,
        (_, Fitness::Unknown, _) => seen,
    }
}

/// Interprets the gossip state of a member. The caller must pass `None` as `view` if gossip knows only an earlier
/// process of the member.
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
