//! Draining: moves leaderships away from a node, so that it can be stopped without an interruption.
//!
//! The replicated mark [`NodeStatus::Draining`] does most of the work: the controller moves partition leaders,
//! singletons move by themselves, and the node finishes its work (`phases`) and hands over Raft leadership (`local`).
//! A shutdown sets the same mark, and then also leaves the in-sync sets (`in_sync`).
//!
//! Part of `rivven-cluster`, which re-exports what programs need. The other items serve the crates of that family,
//! which require exactly this version, and may change in any release.

mod in_sync;
mod led_partitions;
mod local;
mod phases;
mod shutdown;
mod status;

use std::{collections::BTreeSet, time::Duration};

use rivven_cluster_client::WriteError;
use rivven_cluster_metadata::{machine::ClusterState, published::Published};
use rivven_cluster_peers::{hand_over::Reason, peers::Peers};
use rivven_cluster_runtime::{TransferError, context::Context, raft_handle::RaftHandle};
use rivven_partition::{NodeStatus, PartitionCommand, PartitionError, PartitionMap};
use rivven_raft::{
    Consistency, Outcome,
    membership::{MemberInfo, MemberStanding},
};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::NodeId;
use tokio::time::{Instant, timeout_at};

use self::led_partitions::Led;

pub use self::{
    shutdown::ShutdownReport,
    status::{DrainBlocker, DrainStatus},
};

/// Interval at which a waiting call checks the progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Interval of the checks while sick nodes are waited for: each one asks all members.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// Time within which a drained node hands over Raft leadership, unless its links prevent that.
const HAND_OVER_TIME: Duration = Duration::from_secs(2);

/// Time that a node gets to hand over before it is removed.
const REMOVAL_WAIT: Duration = Duration::from_secs(5);

/// Number of log entries that a voter may lack without delaying writes.
const MAX_LAG: u64 = 256;

/// Moves leaderships away from a node: this one, or another.
#[derive(Clone, Copy, Debug)]
pub struct Drainer<'a> {
    pub(crate) raft: &'a RaftHandle,
    pub(crate) context: &'a Context,
    pub(crate) published: &'a Published,
    pub(crate) peers: &'a Peers,
}

impl<'a> Drainer<'a> {
    /// Creates a drainer that acts through the local node.
    pub const fn new(
        raft: &'a RaftHandle,
        context: &'a Context,
        published: &'a Published,
        peers: &'a Peers,
    ) -> Self {
        Self {
            raft,
            context,
            published,
            peers,
        }
    }

    /// Drains a node before it is stopped. `survey` asks all members, and returns those that are sick or do not answer.
    ///
    /// # Errors
    /// The node is unknown or removed, or no quorum has answered.
    pub async fn drain<F: Future<Output = BTreeSet<NodeId>>>(
        &self,
        node: NodeId,
        wait: Duration,
        survey: impl Fn() -> F,
    ) -> Result<DrainStatus, WriteError> {
        self.set_draining(node, true).await?;
        let started = Instant::now();
        loop {
            let mut status = self.status(node, &BTreeSet::new()).await?;
            let mut pause = CHECK_INTERVAL;
            if status.is_safe_to_stop() {
                // The leader and the map notice a fault only after a while, and some faults never.
                status = self.status(node, &survey().await).await?;
                pause = SURVEY_INTERVAL.min(wait.saturating_sub(started.elapsed()));
            }
            let only_raft = matches!(
                &status.blockers[..],
                [
                    DrainBlocker::StateLeader { .. },
                    ..,
                    DrainBlocker::RaftLeader { replaceable: true }
                ] | [DrainBlocker::RaftLeader { replaceable: true }]
            );
            let is_overdue = only_raft && started.elapsed() >= HAND_OVER_TIME;
            if is_overdue
                && self
                    .peers
                    .hand_over(node, Reason::Drained)
                    .await
                    .is_blocked_by_links
            {
                status.blockers = vec![DrainBlocker::LinksCut];
            }
            if status.is_safe_to_stop() || started.elapsed() >= wait {
                return Ok(status);
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Drains a node that is about to be removed, and waits a few seconds until it leads nothing that another node can
    /// lead. Returns whether this call may have drained it. Does nothing if the node is not active, or no quorum answers.
    pub async fn before_removal(&self, node: NodeId) -> bool {
        let deadline = Instant::now() + REMOVAL_WAIT.max(self.context.lifecycle.finish_time());
        let is_active = self
            .published
            .read(|state| self.peers.may_lead(state.map(), node));
        if !is_active {
            return false;
        }
        if let Ok(Err(error)) = timeout_at(deadline, self.set_draining(node, true)).await {
            return error.outcome() != Outcome::NotDone;
        }
        let leads = |blocker: &DrainBlocker| {
            use DrainBlocker::{Leaders, RaftLeader, Singletons, StateLeader, Work};
            matches!(
                blocker,
                Leaders { .. }
                    | Singletons { .. }
                    | Work { .. }
                    | StateLeader { .. }
                    | RaftLeader { replaceable: true }
            )
        };
        let none = BTreeSet::new();
        // The removal moves what is left, with a pause.
        while let Ok(Ok(status)) = timeout_at(deadline, self.status(node, &none)).await
            && status.blockers.iter().any(leads)
            && Instant::now() < deadline
        {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        true
    }

    /// The read is linearizable and follows the mark, so of two nodes that are drained at once, one sees the other.
    async fn status(&self, node: NodeId, impaired: &BTreeSet<NodeId>) -> Result<DrainStatus, WriteError> {
        let members = self.raft.membership().await;
        let read = |state: &ClusterState| {
            (
                state.partitions.map().clone(),
                rivven_cluster_singleton::held_by(&state.kv, node),
            )
        };
        let read = self
            .raft
            .read(Consistency::Linearizable, RaftHandle::DEFAULT_TIMEOUT, read);
        let read = read.await.map_err(|error| WriteError::NoLeader {
            cause: error.to_string(),
        })?;
        let (map, jobs) = read.value;
        let unknown = WriteError::Partition(PartitionError::UnknownNode { node });
        let status = map.node(node).ok_or(unknown)?.status;
        let unreliable = unreliable(&map, impaired);
        let led = self.led_by(map.clone(), node, unreliable.clone()).await;
        let (mut blockers, mut missed) = led.blockers();
        match status {
            // Everything that it had is elsewhere, or is missing already.
            NodeStatus::Down | NodeStatus::Removed => (blockers, missed) = Default::default(),
            NodeStatus::Joining | NodeStatus::Active => blockers.insert(0, DrainBlocker::Resumed),
            NodeStatus::Draining => {}
        }
        if jobs > 0 && status == NodeStatus::Draining {
            blockers.push(DrainBlocker::Singletons { jobs });
        }
        // A node that leads partitions still answers its clients, so its work has no end yet.
        if status == NodeStatus::Draining && map.leaders_of(node) == 0 {
            let names = self.work_on(node, &map).await;
            blockers.extend((!names.is_empty()).then_some(DrainBlocker::Work { names }));
        }
        if status == NodeStatus::Draining {
            let states = self.context.services.reports().built_in.states.into_iter();
            let led = states.filter(|state| state.leader == Some(node) && state.voters.len() > 1);
            blockers.extend(led.map(|state| DrainBlocker::StateLeader { name: state.name }));
        }
        match members {
            Ok(view) => {
                let able = |other| {
                    map.node(other)
                        .is_none_or(|node| node.status == NodeStatus::Active)
                };
                let (of_raft, voters) = raft_blockers(&view.members, node, able, &unreliable);
                blockers.extend(of_raft);
                missed.extend(voters);
            }
            Err(error) => blockers.push(DrainBlocker::NoLeader {
                cause: error.to_string(),
            }),
        }
        blockers.extend(
            missed
                .into_iter()
                .map(|node| match map.node(node).map(|node| node.status) {
                    Some(NodeStatus::Draining) => DrainBlocker::OtherDrained { node },
                    _ => DrainBlocker::OtherImpaired { node },
                }),
        );
        Ok(DrainStatus {
            node,
            status,
            leaders: map.leaders_of(node).into(),
            blockers,
        })
    }

    /// Partitions of `map` that depend on `node`, if replicas on `unreliable` nodes do not count as in sync.
    async fn led_by(&self, map: PartitionMap, node: NodeId, unreliable: BTreeSet<NodeId>) -> Led {
        let nodes = map.nodes().map(|other| other.registration.node);
        let able: BTreeSet<NodeId> = nodes.filter(|other| self.peers.may_lead(&map, *other)).collect();
        let work = move || Led::of(&map, node, |other| able.contains(&other), &unreliable);
        self.context.scan(self.published, work).await
    }

    /// Lets a drained node lead again.
    ///
    /// # Errors
    /// The node is unknown or removed, or no quorum has answered.
    pub async fn resume(&self, node: NodeId) -> Result<(), WriteError> {
        self.set_draining(node, false).await
    }

    async fn set_draining(&self, node: NodeId, drain: bool) -> Result<(), WriteError> {
        let timeout = RaftHandle::DEFAULT_TIMEOUT;
        let read = self.raft.read(Consistency::Linearizable, timeout, |state| {
            state.partitions.map().node(node).cloned()
        });
        let read = read.await.map_err(|error| WriteError::NoLeader {
            cause: error.to_string(),
        })?;
        let unknown = WriteError::Partition(PartitionError::UnknownNode { node });
        let known = read.value.ok_or(unknown)?;
        let status = match (known.status, drain) {
            (NodeStatus::Removed, _) => {
                return Err(WriteError::Partition(PartitionError::NodeRemoved { node }));
            }
            (NodeStatus::Joining | NodeStatus::Active, true) => NodeStatus::Draining,
            (NodeStatus::Draining, false) => NodeStatus::Active,
            // A node that is down leads nothing.
            (NodeStatus::Draining | NodeStatus::Down, true)
            | (NodeStatus::Joining | NodeStatus::Active | NodeStatus::Down, false) => return Ok(()),
        };
        let command = PartitionCommand::SetNodeStatus {
            node,
            boot_epoch: known.registration.boot_epoch,
            status,
            at_ms: unix_ms(),
        };
        self.raft.propose_partitions(command, timeout).await?;
        self.raft.catch_up().await;
        Ok(())
    }
}

/// Nodes that cannot stand in for one that stops. A drained node may have been called safe to stop already.
fn unreliable(map: &PartitionMap, impaired: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let marked = map
        .nodes()
        .filter(|node| matches!(node.status, NodeStatus::Draining | NodeStatus::Down));
    marked
        .map(|node| node.id())
        .chain(impaired.iter().copied())
        .collect()
}

/// Transfers Raft leadership to the best connected other voter that is alive and not drained, and returns it.
///
/// # Errors
/// No leader is known, or no other voter has taken over.
pub async fn replace_leader(raft: &RaftHandle, peers: &Peers) -> Result<NodeId, TransferError> {
    let status = raft.running().map_err(not_ready)?.status();
    let leader = status
        .leader
        .ok_or_else(|| not_ready("no leader is known; repeat it in a moment"))?;
    let mut handed = peers.hand_over(leader, Reason::Requested).await.run().await;
    handed.to.ok_or_else(|| match handed.failures.pop() {
        Some((_, error)) => error,
        None => not_ready("no other voter can lead; start another one, or resume a drained one"),
    })
}

fn not_ready(cause: impl Into<String>) -> TransferError {
    TransferError::NotReady { cause: cause.into() }
}

/// Reasons why stopping `node` would interrupt Raft, and the `unreliable` voters that the quorum would miss. `able` tells
/// which nodes may keep leadership.
fn raft_blockers(
    members: &[MemberInfo],
    node: NodeId,
    able: impl Fn(NodeId) -> bool,
    unreliable: &BTreeSet<NodeId>,
) -> (Vec<DrainBlocker>, Vec<NodeId>) {
    let votes =
        |member: &&MemberInfo| matches!(member.standing, MemberStanding::Leader | MemberStanding::Voter);
    let voters: Vec<&MemberInfo> = members.iter().filter(votes).collect();
    let Some(own) = voters.iter().find(|member| member.node == node) else {
        return Default::default();
    };
    let others = || voters.iter().copied().filter(|member| member.node != node);
    let is_current = |member: &&MemberInfo| {
        let caught_up = member.lag.is_some_and(|lag| lag <= MAX_LAG);
        member.lives && !member.leaving && (caught_up || member.standing == MemberStanding::Leader)
    };
    let current = || others().filter(is_current).map(|member| member.node);
    let mut blockers = Vec::new();
    if own.standing == MemberStanding::Leader {
        let replaceable = current().any(able);
        blockers.push(DrainBlocker::RaftLeader { replaceable });
    }
    let left = current().filter(|other| !unreliable.contains(other)).count();
    let needed = voters.len() / 2 + 1;
    if left >= needed {
        return (blockers, Vec::new());
    }
    blockers.push(DrainBlocker::Quorum { left, needed });
    let missed = others().filter(|member| !member.lives || unreliable.contains(&member.node));
    (blockers, missed.map(|member| member.node).collect())
}
