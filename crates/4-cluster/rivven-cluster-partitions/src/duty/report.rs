//! Reports of partition leaders, batched into few log entries.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use rivven_cluster_client::WriteError;
use rivven_cluster_runtime::raft_handle::RaftHandle;
use rivven_partition::{InSyncReport, LeaderEpoch, PartitionCommand, PartitionError, PartitionMap, Start};
use rivven_raft::{Consistency, Outcome};
use rivven_transport::Rejection;
use rivven_types::{Explain as _, NodeId, explain};
use tokio::sync::{mpsc, oneshot};

use super::replica::PartitionKey;

/// Maximum number of queued reports; further ones wait until there is space.
pub(super) const MAX_WAITING: usize = 4_096;

/// Maximum number of reports in one log entry. With the maximum number of replicas they fit the size limit of a
/// command.
const MAX_AT_ONCE: usize = 4_096;

/// Timeout for committing one log entry.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of attempts on newer states before a refusal is returned to the caller.
const MAX_TRIES: usize = 4;

/// Reason why a report took no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReportError {
    /// Another node leads, or the topic was deleted. Nothing was changed; stop permanently.
    Superseded,
    /// A node reported as in sync holds no replica of the partition. Nothing was changed.
    NotAReplica {
        /// Node without a replica.
        node: NodeId,
    },
    /// The node has restarted, perhaps with another disk, so data copied to it may be lost. Nothing was changed; let it
    /// catch up under its current start.
    StaleStart {
        /// Node that restarted.
        node: NodeId,
    },
    /// The replicated state refused the report. Nothing was changed.
    #[error(transparent)]
    Refused(PartitionError),
    /// No quorum accepted the report. Nothing was changed; report again.
    NotDone {
        /// Cause.
        cause: String,
    },
    /// The report may or may not take effect. Report again: repeating a report that took effect is no error.
    Unknown {
        /// Cause.
        cause: String,
    },
    /// This node has stopped. The outcome of the report is unknown.
    Stopped,
    /// The replica has failed. Nothing was changed; [`Lead::late`](crate::Lead::late) names it once it is repaired.
    Failed {
        /// Node of the replica.
        node: NodeId,
    },
}

explain! {
    impl ReportError -> &'static str {
        Self::Superseded => LEADERSHIP_SUPERSEDED("the leadership has ended")
            remedy("stop, and carry out the next duty"),
        Self::NotAReplica { node } => NOT_A_REPLICA("node {node} holds no replica of this partition")
            remedy("report those that do"),
        Self::StaleStart { node } => STALE_START("node {node} has restarted")
            remedy("let it catch up before reporting it again"),
        Self::Refused(error) => from(error),
        Self::NotDone { cause } => REPORT_NOT_DONE("no quorum accepted the report: {cause}")
            remedy("report again"),
        Self::Unknown { cause } => UNKNOWN_OUTCOME("it is not known whether the report took effect: {cause}")
            remedy("report again"),
        Self::Stopped => NODE_STOPPED("this node has stopped"),
        Self::Failed { node } => REPLICA_FAILED("the replica on node {node} has failed")
            remedy("report the others"),
    }
}

/// For handlers that may only act as a leader.
impl From<ReportError> for Rejection {
    fn from(error: ReportError) -> Self {
        error.explain().into()
    }
}

/// Result of a report: the generation of the assignments that it changed, or `None` if they already matched.
pub(super) type ReportResult = Result<Option<u64>, ReportError>;

/// Content of a report about one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReportContent {
    /// The in-sync replicas, besides the leader.
    InSync(Vec<Start>),
    /// The leader has released the partition.
    Released,
}

/// Report and the channel for its result.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) key: PartitionKey,
    pub(super) epoch: LeaderEpoch,
    pub(super) content: ReportContent,
    pub(super) done: oneshot::Sender<ReportResult>,
}

/// Sends reports until the node stops; those that arrive meanwhile form one batch.
pub(super) async fn run(raft: Arc<RaftHandle>, me: Start, mut reports: mpsc::Receiver<Report>) {
    let mut batch = Vec::new();
    while reports.recv_many(&mut batch, MAX_AT_ONCE).await > 0 {
        let mut waiting = std::mem::take(&mut batch);
        for attempt in 1..=MAX_TRIES {
            waiting = propose_reports(&raft, me, waiting, attempt == MAX_TRIES).await;
            if waiting.is_empty() {
                break;
            }
        }
        // Further reports of a partition that was already in the batch; they go first in the next one.
        batch = waiting;
    }
}

/// Proposes the reports and returns those to try again.
async fn propose_reports(raft: &RaftHandle, me: Start, reports: Vec<Report>, last: bool) -> Vec<Report> {
    let read = raft.read(Consistency::Linearizable, TIMEOUT, |state| {
        state.partitions.map().clone()
    });
    let map = match read.await {
        Ok(read) => read.value,
        Err(error) => {
            let cause = error.to_string();
            answer(reports, &Err(ReportError::NotDone { cause }));
            return Vec::new();
        }
    };
    let (commands, mut again) = commands(&map, me, reports);
    for (command, reports) in commands {
        match raft.propose_partitions(command, TIMEOUT).await {
            Ok(applied) => answer(reports, &Ok(Some(applied.generation()))),
            // The state changed after it was read.
            Err(WriteError::Partition(_)) if !last => again.extend(reports),
            Err(WriteError::Partition(error)) => answer(reports, &Err(ReportError::Refused(error))),
            Err(error) => {
                let cause = error.to_string();
                let error = match error.outcome() {
                    Outcome::NotDone => ReportError::NotDone { cause },
                    Outcome::Unknown => ReportError::Unknown { cause },
                };
                answer(reports, &Err(error));
            }
        }
    }
    again
}

fn answer(reports: Vec<Report>, result: &ReportResult) {
    for report in reports {
        // The caller may have stopped waiting.
        let _ = report.done.send(result.clone());
    }
}

/// Converts reports to at most two commands, each with the reports that it answers. Answers reports that change nothing
/// or are invalid, and returns further reports of partitions that already have one.
fn commands(
    map: &PartitionMap,
    me: Start,
    mut reports: Vec<Report>,
) -> (Vec<(PartitionCommand, Vec<Report>)>, Vec<Report>) {
    // A command names its partitions in order. Reports of one partition stay in the order of their arrival.
    reports.sort_by_key(|report| report.key);
    let mut taken = None;
    let mut later = Vec::new();
    let mut starts = BTreeSet::from([me]);
    let mut in_sync = Vec::new();
    let mut reporting = Vec::new();
    let mut released = Vec::new();
    let mut releasing = Vec::new();
    for report in reports {
        if taken == Some(report.key) {
            later.push(report);
            continue;
        }
        match examine(map, me, &report) {
            Ok(Examined::Settled) => answer(vec![report], &Ok(None)),
            Ok(Examined::InSync(described, named)) => {
                taken = Some(report.key);
                starts.extend(named);
                in_sync.push(described);
                reporting.push(report);
            }
            Ok(Examined::Released) => {
                taken = Some(report.key);
                released.push((report.key.0, report.key.1, report.epoch));
                releasing.push(report);
            }
            Err(error) => answer(vec![report], &Err(error)),
        }
    }
    let mut commands = Vec::new();
    if !in_sync.is_empty() {
        let command = PartitionCommand::ReportInSync {
            leader: me,
            starts: starts.into_iter().collect(),
            reports: in_sync,
        };
        commands.push((command, reporting));
    }
    if !released.is_empty() {
        let command = PartitionCommand::Release { leader: me, released };
        commands.push((command, releasing));
    }
    (commands, later)
}

/// Result of examining a report.
#[derive(Debug, PartialEq, Eq)]
enum Examined {
    Settled,
    /// The report, and the starts that it names.
    InSync(InSyncReport, Vec<Start>),
    Released,
}

fn examine(map: &PartitionMap, me: Start, report: &Report) -> Result<Examined, ReportError> {
    let (topic, number) = report.key;
    let partition = map.partition_of(topic, number).ok_or(ReportError::Superseded)?;
    if partition.leader_epoch() != report.epoch || partition.leader_start() != Some(me) {
        return Err(ReportError::Superseded);
    }
    let named = match &report.content {
        ReportContent::Released if partition.hand_over_to().is_none() => return Err(ReportError::Superseded),
        ReportContent::Released if partition.is_released() => return Ok(Examined::Settled),
        ReportContent::Released => return Ok(Examined::Released),
        ReportContent::InSync(named) => named,
    };
    let is_current =
        |start: &Start| map.node(start.node).map(|node| node.registration.start()) == Some(*start);
    let has_ended =
        |start: &Start| !is_current(start) && partition.in_sync_starts().any(|recorded| recorded == *start);
    let named: Vec<Start> = named.iter().copied().filter(|start| !has_ended(start)).collect();
    for start in &named {
        let node = start.node;
        if !partition.replicas().any(|replica| replica == node) {
            return Err(ReportError::NotAReplica { node });
        }
        if !is_current(start) {
            return Err(ReportError::StaleStart { node });
        }
        if partition.failed().any(|failed| failed == node) {
            return Err(ReportError::Failed { node });
        }
    }
    let is = |node: NodeId| node == me.node || named.iter().any(|start| start.node == node);
    let in_sync: Vec<NodeId> = partition.replicas().filter(|node| is(*node)).collect();
    let started = |start: &Start| *start == me || named.contains(start);
    let same = partition.in_sync_starts().all(|start| started(&start))
        && partition.in_sync_starts().count() == in_sync.len();
    if same {
        return Ok(Examined::Settled);
    }
    let described = InSyncReport {
        topic,
        partition: number,
        leader_epoch: report.epoch,
        partition_epoch: partition.partition_epoch(),
        in_sync,
    };
    Ok(Examined::InSync(described, named))
}
