//! [`LoadReport`]: the findings of a node that loads records.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use rivven_cluster::{
    NodeId,
    services::{Service, ServiceBudget, ServiceFinding, ServiceReport},
};
use rivven_log::findings::{RECORDS_LOADING, RECORDS_NOT_LOADED};
use rivven_types::{
    Explain,
    internal::{ShellCommand, lock},
};
use tokio::time::Instant;

use super::step::Blocker;
use crate::progress::Progress;

/// Time after its start for which the node waits for all replicas, since a disk that has survived may have newer records.
const REPLICA_WAIT: Duration = Duration::from_mins(10);

pub(crate) struct LoadReport {
    dir: PathBuf,
    started: Instant,
    state: Mutex<State>,
}

struct State {
    activity: Activity,
    /// Obstacles by topic. One without a name concerns the order itself.
    obstacles: BTreeMap<String, Obstacle>,
}

#[derive(Clone, Debug)]
pub(super) enum Activity {
    /// These nodes have not joined. Without any, the cluster has no leader yet, or leaders are changing.
    Waiting(BTreeSet<NodeId>),
    Loading {
        topic: String,
        topics_left: usize,
        progress: Progress,
    },
    /// All topics are loaded or have an obstacle.
    Idle,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Obstacle {
    cause: String,
    remedy: String,
    command: Option<String>,
}

impl LoadReport {
    pub(super) fn new(dir: &Path) -> Self {
        let state = State {
            activity: Activity::Waiting(BTreeSet::new()),
            obstacles: BTreeMap::new(),
        };
        Self {
            dir: dir.to_owned(),
            started: Instant::now(),
            state: Mutex::new(state),
        }
    }

    pub(super) fn set_activity(&self, activity: Activity) {
        lock(&self.state).activity = activity;
    }

    pub(super) fn set_obstacle(&self, topic: &str, obstacle: Option<Obstacle>) {
        let obstacles = &mut lock(&self.state).obstacles;
        match obstacle {
            Some(obstacle) => obstacles.insert(topic.to_owned(), obstacle),
            None => obstacles.remove(topic),
        };
    }

    pub(super) fn finish(&self) {
        let mut state = lock(&self.state);
        state.activity = Activity::Idle;
        state.obstacles.clear();
    }

    pub(super) fn waits_for_all(&self) -> bool {
        self.started.elapsed() < REPLICA_WAIT
    }

    /// Whether the load runs, or is expected to run soon.
    pub(crate) fn is_under_way(&self) -> bool {
        match lock(&self.state).activity {
            Activity::Waiting(_) => self.waits_for_all(),
            Activity::Loading { .. } => true,
            Activity::Idle => false,
        }
    }

    fn not_loaded(&self, obstacles: &BTreeMap<String, Obstacle>) -> Option<ServiceFinding> {
        let (topic, obstacle) = obstacles.first_key_value()?;
        let subject = match (topic.as_str(), obstacles.len() - 1) {
            ("", _) => "the records of the backup are".to_owned(),
            (_, 0) => format!("topic {topic} is"),
            (_, others) => format!("topic {topic} and {others} more are"),
        };
        let cause = format!("{subject} not loaded: {}", obstacle.cause);
        let remedy = format!(
            "{}. To load no further topic, delete {}",
            obstacle.remedy,
            self.dir.display()
        );
        let mut finding = ServiceFinding::of(RECORDS_NOT_LOADED, cause).with_remedy(remedy);
        finding.command.clone_from(&obstacle.command);
        Some(finding)
    }
}

impl Service for LoadReport {
    fn name(&self) -> &str {
        "rivven-restore"
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        let state = lock(&self.state);
        let mut report = ServiceReport::default();
        report.findings.extend(state.activity.finding());
        report.findings.extend(self.not_loaded(&state.obstacles));
        report
    }
}

impl Activity {
    fn finding(&self) -> Option<ServiceFinding> {
        let finding = |cause: String| ServiceFinding::of(RECORDS_LOADING, cause);
        Some(match self {
            Self::Idle => return None,
            Self::Waiting(nodes) if nodes.is_empty() => {
                finding("the records of the backup are loaded once the nodes are ready".to_owned())
                    .with_remedy("wait")
            }
            Self::Waiting(nodes) => {
                let nodes = Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(", ");
                finding(format!("the records of the backup wait for these nodes to join: {nodes}")).with_remedy(
                    "start them with empty data directories. Ten minutes after its start, this node goes on without them",
                )
            }
            Self::Loading {
                topic,
                topics_left,
                progress,
            } => finding(format!(
                "topic {topic} has {} of {} records of the backup; topics to load: {topics_left}",
                progress.records(),
                progress.expected_records()
            ))
            .with_remedy("wait"),
        })
    }
}

impl Obstacle {
    /// Obstacle that keeps the node from reading or changing its order.
    pub(super) fn of_order(error: &impl Explain) -> Self {
        let explained = error.explain();
        Self {
            remedy: explained.remedy_or_default().unwrap_or_default(),
            cause: explained.cause,
            command: None,
        }
    }

    /// Failure of an attempt to load `topic` from `origin`.
    pub(super) fn of_attempt(error: &impl Explain, origin: &str, topic: &str) -> Self {
        let mut obstacle = Self::of_order(error);
        obstacle.remedy += &format!(
            ". The node tries again. You can also load the topic from any machine, with `{}`",
            restore_command(origin, topic)
        );
        obstacle
    }

    pub(super) fn of_blocker(blocker: &Blocker, origin: &str, topic: &str) -> Self {
        let restore = restore_command(origin, topic);
        let delete = ShellCommand::new("rivven-node topic delete").operand(topic);
        let replace = format!("run `{delete}`, and then `{restore}`");
        let (cause, remedy) = match blocker {
            Blocker::Refused(cause) => (cause.clone(), format!("choose its records with `{restore}`")),
            Blocker::Remains(node) => (
                format!("node {node} still has records of it"),
                format!("`{restore} --plan` says whether they or the backup reach further, and how to go on"),
            ),
            Blocker::InUse => (
                "it is open to clients already".to_owned(),
                format!("restore it beside that one, with `{restore} --as NAME`"),
            ),
            Blocker::OtherRestore => (
                "a command has begun to restore it from another backup".to_owned(),
                "let that command finish, or repeat it".to_owned(),
            ),
            Blocker::MorePartitions => ("it has more partitions than its backup".to_owned(), replace),
            Blocker::NoReplica(number) => (
                format!("no replica of its partition {number} answers"),
                format!("start its nodes with records enabled. If they are lost for good, {replace}"),
            ),
        };
        Self {
            cause,
            remedy,
            command: Some(format!("{restore} --plan")),
        }
    }
}

fn restore_command(origin: &str, topic: &str) -> ShellCommand {
    ShellCommand::new("rivven-node backup restore")
        .operand(origin)
        .operand(topic)
}
