//! Draining: moves leaderships away from a node, so that it can be stopped without an interruption.
//!
//! The replicated mark [`NodeStatus::Draining`] does most of the work: the controller moves partition leaders,
//! singletons move by themselves, and the node hands over Raft leadership (`local`). A shutdown sets the same mark.

mod led_partitions;
pub(crate) mod local;
mod status;

use std::{collections::BTreeSet, time::Duration};

use rivven_cluster_client::{WriteError, clock, state::ClusterState};
use rivven_cluster_runtime::{TransferError, local_raft::LocalRaft, members::membership};
use rivven_partition::{NodeStatus, PartitionCommand, PartitionError};
use rivven_raft::{MemberInfo, MemberStanding};
use rivven_types::NodeId;
use tokio::time::Instant;

use self::led_partitions::Led;
use crate::{PartitionManager, singleton};

pub use self::local::run;
pub use self::status::{DrainBlocker, DrainStatus};

/// Interval at which a waiting call checks the progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Time after which this node requests the transfer of Raft leadership itself. Only nodes of earlier releases do not
/// hand it over by then.
const TRANSFER_AFTER: Duration = Duration::from_secs(2);

/// Number of log entries that a voter may lack without delaying writes.
const MAX_LAG: u64 = 256;

/// Drains a node before it is stopped.
///
/// # Errors
/// The node is unknown or removed, or no quorum has answered.
pub async fn drain(
    raft: &LocalRaft,
    partitions: &PartitionManager,
    node: NodeId,
    wait: Duration,
) -> Result<DrainStatus, WriteError> {
    set_draining(partitions, node, true).await?;
    let started = Instant::now();
    let mut transferred = false;
    loop {
        let status = drain_status(raft, partitions, node).await?;
        if status.is_safe_to_stop() || started.elapsed() >= wait {
            return Ok(status);
        }
        let only_raft = status.blockers == [DrainBlocker::RaftLeader { replaceable: true }];
        if only_raft && !transferred && started.elapsed() >= TRANSFER_AFTER {
            transferred = true;
            // The next check shows whether it has worked.
            let _ = replace_leader(raft).await;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Lets a drained node lead again.
///
/// # Errors
/// The node is unknown or removed, or no quorum has answered.
pub async fn resume(partitions: &PartitionManager, node: NodeId) -> Result<(), WriteError> {
    set_draining(partitions, node, false).await
}

async fn set_draining(partitions: &PartitionManager, node: NodeId, drain: bool) -> Result<(), WriteError> {
    let state = partitions.newest(&*partitions.running()?).await?;
    let unknown = WriteError::Partition(PartitionError::UnknownNode { node });
    let known = state.map().node(node).ok_or(unknown)?;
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
        at_ms: clock::unix_ms(),
    };
    partitions.propose(command).await.map(drop)
}

async fn drain_status(
    raft: &LocalRaft,
    partitions: &PartitionManager,
    node: NodeId,
) -> Result<DrainStatus, WriteError> {
    let members = membership(raft).await;
    let read = |state: &ClusterState| {
        (
            state.partitions.map().clone(),
            singleton::held_by(&state.kv, node),
        )
    };
    let read = raft.read(rivven_raft::Consistency::Linearizable, partitions.timeout, read);
    let read = read.await.map_err(|error| WriteError::NoLeader {
        cause: error.to_string(),
    })?;
    let (map, jobs) = read.value;
    let unknown = WriteError::Partition(PartitionError::UnknownNode { node });
    let status = map.node(node).ok_or(unknown)?.status;
    let led = Led::of(&map, node, |other| raft.may_lead(&map, other));
    let mut blockers = led.blockers();
    match status {
        // Everything that it had is elsewhere, or is missing already.
        NodeStatus::Down | NodeStatus::Removed => blockers.clear(),
        NodeStatus::Joining | NodeStatus::Active => blockers.insert(0, DrainBlocker::Resumed),
        NodeStatus::Draining => {}
    }
    if jobs > 0 && status == NodeStatus::Draining {
        blockers.push(DrainBlocker::Singletons { jobs });
    }
    match members {
        Ok(view) => {
            let able = |other| {
                map.node(other)
                    .is_none_or(|node| node.status == NodeStatus::Active)
            };
            blockers.extend(raft_blockers(&view.members, node, able));
        }
        Err(error) => blockers.push(DrainBlocker::NoLeader {
            cause: error.to_string(),
        }),
    }
    Ok(DrainStatus {
        node,
        status,
        leaders: map.leaders_of(node).into(),
        blockers,
    })
}

/// Transfers Raft leadership to any other voter that is alive and not drained, and returns it.
///
/// # Errors
/// No leader is known, or no other voter has taken over.
pub async fn replace_leader(raft: &LocalRaft) -> Result<NodeId, TransferError> {
    let node = raft
        .running()
        .map_err(|cause| TransferError::NotReady { cause })?;
    let status = node.status();
    let no_leader = |cause: &str| TransferError::NotReady {
        cause: cause.to_owned(),
    };
    let leader = status
        .leader
        .ok_or_else(|| no_leader("no leader is known; repeat it in a moment"))?;
    let mut result = Err(no_leader(
        "no other voter can lead; start another one, or resume a drained one",
    ));
    for to in raft.successors(leader, &status.voters) {
        result = node.transfer_leader(to).await.map(|()| to).map_err(Into::into);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Reasons why stopping `node` would interrupt Raft. `able` tells which nodes may keep leadership.
fn raft_blockers(members: &[MemberInfo], node: NodeId, able: impl Fn(NodeId) -> bool) -> Vec<DrainBlocker> {
    let votes =
        |member: &&MemberInfo| matches!(member.standing, MemberStanding::Leader | MemberStanding::Voter);
    let voters: Vec<&MemberInfo> = members.iter().filter(votes).collect();
    let Some(own) = voters.iter().find(|member| member.node == node) else {
        return Vec::new();
    };
    let is_current = |member: &&&MemberInfo| {
        let caught_up = member.lag.is_some_and(|lag| lag <= MAX_LAG);
        member.node != node && member.lives && (caught_up || member.standing == MemberStanding::Leader)
    };
    let others: BTreeSet<NodeId> = voters
        .iter()
        .filter(is_current)
        .map(|member| member.node)
        .collect();
    let mut blockers = Vec::new();
    if own.standing == MemberStanding::Leader {
        let replaceable = others.iter().any(|other| able(*other));
        blockers.push(DrainBlocker::RaftLeader { replaceable });
    }
    let (left, needed) = (others.len(), voters.len() / 2 + 1);
    if left < needed {
        blockers.push(DrainBlocker::Quorum { left, needed });
    }
    blockers
}
