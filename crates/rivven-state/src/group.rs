//! This node's part in the Raft group of one state.
//!
//! The state's group mirrors the cluster's own Raft group: it has the same members and, if possible, the same leader.
//! While both groups have the same leader, the state's group relies on the cluster's heartbeats to detect a dead
//! leader. An idle group therefore sends almost nothing.

mod election;
pub(crate) mod founding;
mod leading;
mod log_dir;
pub(crate) mod members;
mod view;

use std::{sync::Arc, time::Duration};

use rivven_cluster::{RaftConfig, RaftNode, raft::NodeDir, transport::CallCtx};
use rivven_cluster_metadata::states::StateRecord;
use rivven_types::internal::Backoff;
use tokio::time::{Instant, sleep};

pub(crate) use self::{
    log_dir::FOUNDING_FILE,
    view::{Group, View},
};
use self::{
    log_dir::{Admitted, LogDir},
    view::JOIN_TIMEOUT,
};
use crate::{
    local::IDLE_INTERVAL,
    sequencer::Sequencer,
    wire::{GroupId, LogState, MayJoin},
};

/// Heartbeat interval and election timeout of the Raft node, in milliseconds. Both are long, because the module
/// `election` detects a dead leader and starts the election. The Raft node's own elections are only the last resort.
const HEARTBEAT_MS: u64 = 5_000;
const ELECTION_MS: std::ops::Range<u64> = 30_000..60_000;

/// Backoff between this node's attempts to take part in the Raft group.
const RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));

/// After this many consecutive failures, the node gives up its Raft log and asks a leader for an empty one.
const MAX_FAILURES: u32 = 3;

/// If the Raft node has run for longer than this, its earlier failures no longer count.
const STEADY_TIME: Duration = Duration::from_mins(1);

/// Result of one attempt to take part in a state's Raft group.
///
/// A voter must never forget a vote or an entry, so a node never replaces its log on its own. It asks a leader for
/// permission. The leader first removes the node from the group, and then adds the node again as a new member.
///
/// | Result | Next step |
/// |---|---|
/// | `Stopped` | start the Raft node again at once |
/// | `NoLog` | ask a leader for an empty log |
/// | `Failed` | try again after a pause; after [`MAX_FAILURES`] in a row, ask a leader for an empty log |
/// | `KeepsEntries` | keep the log, and wait until the group is replaced |
enum AttemptEnd {
    /// The Raft node ran without a failure, and was stopped on purpose.
    Stopped,
    NoLog,
    /// The log cannot be opened, or the Raft node has failed, for this reason.
    Failed(String),
    /// The Raft node has stopped because the leader lacks committed entries of this log.
    KeepsEntries(String),
}

impl Group {
    /// Takes part in the Raft group of the state, and in each later group that replaces the current one. Never returns.
    pub(crate) async fn run(&self) {
        loop {
            let record = self.local.begun().await;
            self.view.send_replace(View {
                generation: record.generation,
                ..View::default()
            });
            self.take_part(&record).await;
        }
    }

    /// Takes part in the Raft group that `record` names. Returns when a new group replaces it.
    async fn take_part(&self, record: &StateRecord) {
        let local = &self.local;
        let dir = LogDir::new(&self.local, record);
        let mut pauses = RETRY;
        let mut failures = 0;
        let mut has_begun = false;
        let mut claimed = local.claimed.subscribe();
        loop {
            // The node that has won the right to start the group creates an empty log. It must do so only once, because
            // creating the log again would discard its entries. Later iterations of this loop reopen the log.
            let begins = *claimed.borrow_and_update() == record.generation && !has_begun;
            has_begun |= begins;
            let began = Instant::now();
            let opened = if begins {
                dir.create(None).await.map(Some)
            } else {
                dir.open().await
            };
            let end = match opened {
                Ok(Some(log)) => self.run_node(record, log, begins).await,
                Ok(None) => AttemptEnd::NoLog,
                Err(cause) => AttemptEnd::Failed(cause),
            };
            if matches!(end, AttemptEnd::Stopped) || began.elapsed() > STEADY_TIME {
                pauses = RETRY;
                failures = 0;
            }
            let is_ready = match end {
                AttemptEnd::Stopped => true,
                // This node's log has entries that the leader lacks. Keep the log, because it may be the last copy of
                // acknowledged commands.
                AttemptEnd::KeepsEntries(cause) => {
                    self.view.send_modify(|view| view.contradiction = Some(cause));
                    return local.replaced(record.generation).await;
                }
                AttemptEnd::Failed(cause) if failures + 1 < MAX_FAILURES => {
                    failures += 1;
                    self.note_log_failure(Some(cause), LogState::Opening);
                    false
                }
                AttemptEnd::Failed(cause) => {
                    failures += 1;
                    self.note_log_failure(Some(cause), LogState::Missing);
                    self.join(record, &dir).await
                }
                AttemptEnd::NoLog => {
                    failures += 1;
                    self.note_log_failure(None, LogState::Missing);
                    self.join(record, &dir).await
                }
            };
            let pause = if is_ready {
                Duration::ZERO
            } else {
                pauses.advance()
            };
            tokio::select! {
                biased;
                () = local.replaced(record.generation) => return,
                _ = claimed.changed() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Records in the view that this node cannot take part in the group, because its Raft log is unusable or missing.
    ///
    /// `cause` says why the log is unusable, and is `None` if there is no log at all. `log` is the status that this
    /// node reports to the leader. The status [`LogState::Missing`] makes the leader remove this node from the group.
    fn note_log_failure(&self, cause: Option<String>, log: LogState) {
        let log_failure = match &cause {
            Some(cause) => format!("its log cannot be used: {cause}; unless a leader of the state gives it a new one, put the newest copy back"),
            None => "it has no log, and waits for a leader of the state to admit it; if no other node has a log, put it back, or restore `rivven-node backup save FILE --only keys --stale`".to_owned(),
        };
        if cause.is_some() && self.view.borrow().log_failure.as_ref() != Some(&log_failure) {
            tracing::error!(
                node_id = self.local.me(),
                state = self.local.name,
                cause,
                "the log of a state cannot be used"
            );
        }
        self.view.send_modify(|view| {
            view.log = log;
            view.log_failure = Some(log_failure);
        });
    }

    /// Rejoins the group with an empty log. Returns whether the node has a new log.
    ///
    /// First asks the leader to confirm that this node has been removed from the group, and replaces the log only then.
    /// Replacing the log is safe at that point, because the votes and entries of a removed member no longer count.
    async fn join(&self, record: &StateRecord, dir: &LogDir) -> bool {
        let local = &self.local;
        let reports = local.ask_all().await;
        let leads = reports
            .iter()
            .find(|(node, report)| report.leader == Some(**node));
        let leader = leads.map(|(node, _)| *node);
        self.view.send_modify(|view| view.leader = leader);
        // Replace the log only after this node has caught up with the cluster. A node that the cluster rejects, for
        // example because it runs on an outdated copy of its data directory, must keep its log.
        let Some(leader) = leader.filter(|_| local.node.context.has_caught_up()) else {
            return false;
        };
        let request = GroupId {
            name: local.name.clone(),
            generation: record.generation,
        };
        let ctx = CallCtx::timeout(JOIN_TIMEOUT);
        let Ok(Some(term)) = local
            .node
            .context
            .transport
            .call::<MayJoin>(leader, &request, ctx)
            .await
        else {
            return false;
        };
        let created = dir.create(Some(Admitted { term, leader })).await;
        created
            .map_err(|cause| self.note_log_failure(Some(cause), LogState::Missing))
            .is_ok()
    }

    /// Runs the Raft node until it must be restarted or is no longer needed.
    async fn run_node(&self, record: &StateRecord, log: NodeDir, begins: bool) -> AttemptEnd {
        let raft = match self.start(record, log).await {
            Ok(raft) => raft,
            Err(cause) => return AttemptEnd::Failed(cause),
        };
        self.view.send_modify(|view| {
            view.raft = Some(raft.clone());
            view.leader = None;
            view.log = LogState::Running;
            view.log_failure = None;
        });
        let run = async {
            if begins {
                founding::initialize(&self.local, &raft).await?;
            }
            tokio::select! {
                biased;
                cause = self.stop_reason(&raft) => Err(cause),
                () = election::run(self, &raft) => Ok(()),
                () = leading::record_progress(self) => Ok(()),
                () = leading::run(self, &raft, record.generation) => Ok(()),
            }
        };
        let ended = tokio::select! {
            biased;
            () = self.local.replaced(record.generation) => Ok(()),
            () = self.replay.notified() => Ok(()),
            ended = run => ended,
        };
        let end = match ended {
            Ok(()) => AttemptEnd::Stopped,
            Err(cause) if raft.status().keeps_entries => AttemptEnd::KeepsEntries(cause),
            Err(cause) => AttemptEnd::Failed(cause),
        };
        self.view.send_modify(|view| view.log = LogState::Opening);
        self.stop().await;
        end
    }

    async fn start(&self, record: &StateRecord, log: NodeDir) -> Result<RaftNode<Sequencer>, String> {
        let node = &self.local.node;
        let feed = self.local.queue.feed(record.generation);
        let config = RaftConfig {
            node_id: self.local.me(),
            peers: Vec::new(),
            election_timeout_ms: ELECTION_MS,
            heartbeat_interval_ms: HEARTBEAT_MS,
        };
        let mut builder = RaftNode::builder(config)
            .cluster_name(&self.local.name)
            .data_dir(log)
            .attached(
                (&node.context.transport, &node.router),
                record.slot,
                Arc::new(feed.clone()),
            )
            .state_machine(Sequencer::new(feed));
        if let Some(machine) = &node.context.machine {
            builder = builder
                .inline_writes()
                .tasks(machine.tasks.child())
                .seed(machine.seed ^ record.generation);
        }
        builder.start().await.map_err(|error| error.to_string())
    }

    async fn stop_reason(&self, raft: &RaftNode<Sequencer>) -> String {
        loop {
            if let Some(cause) = raft.status().stopped {
                return cause;
            }
            self.local.node.context.pause(IDLE_INTERVAL).await;
        }
    }
}
