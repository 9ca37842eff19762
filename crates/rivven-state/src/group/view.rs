//! [`Group`]: the state that the tasks of a Raft group share on this node, and its [`View`] for the replica.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{NodeId, RaftNode, raft::internal::GroupControl as _};
use tokio::{
    sync::{Mutex, Notify, watch},
    time::Instant,
};

use crate::{local::Local, sequencer::Sequencer, wire::LogState};

/// Time limit for the leader to prove its quorum before it admits a node.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The group as this node sees it.
#[derive(Clone, Default)]
pub(crate) struct View {
    pub(crate) generation: u64,
    pub(crate) log: LogState,
    pub(crate) raft: Option<RaftNode<Sequencer>>,
    /// Leader that has proven its quorum. Without a log, the one that other nodes name.
    pub(crate) leader: Option<NodeId>,
    /// Time since which this group has had no leader although the cluster has one.
    pub(crate) unled_since: Option<Instant>,
    /// Index that the replica must reach once after its start, to have caught up.
    pub(crate) start_index: Option<u64>,
    /// Set while the group's log ends before a command that it has had, which means that its logs are old copies.
    pub(crate) lost: Option<LogExtent>,
    /// Reason why the node has stopped for good: the leader lacks entries that it has.
    pub(crate) contradiction: Option<String>,
    /// Reason why the node takes no part.
    pub(crate) log_failure: Option<String>,
}

/// End of the group's log, and the end that it is known to have had.
#[derive(Clone, Copy)]
pub(crate) struct LogExtent {
    /// Index of the last command in the log.
    pub(super) end: u64,
    /// Highest index that the cluster's record or this replica's data shows.
    pub(super) known: u64,
}

impl LogExtent {
    pub(super) const fn lacks_commands(self) -> bool {
        self.end < self.known
    }
}

impl View {
    /// Cause and remedy, if the group has lost commands.
    pub(crate) fn loss(&self, name: &str) -> Option<String> {
        let Some(LogExtent { end, known }) = self.lost else {
            return self.contradiction.clone();
        };
        Some(format!(
            "its log ends at command {end}, but it has had command {known}: `states/{name}` is an old copy on the voters; put \
             the newest copies back, or accept the loss by a restore of `rivven-node snapshot save --stale FILE`"
        ))
    }
}

/// Flag that wakes one task.
#[derive(Default)]
pub(super) struct Signal {
    is_set: AtomicBool,
    pub(super) wake: Notify,
}

impl Signal {
    pub(super) fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    pub(super) fn take(&self) -> bool {
        self.is_set.swap(false, Ordering::AcqRel)
    }
}

pub(crate) struct Group {
    pub(super) local: Arc<Local>,
    pub(crate) view: watch::Sender<View>,
    /// Set when the leader may be gone, so that the election task checks it.
    pub(super) leader_check: Signal,
    /// Set when a node waits for a change of the members.
    pub(super) request: Signal,
    /// Notified when the replica needs a replay of the log.
    pub(super) replay: Notify,
    /// Held during a change of the members.
    pub(super) editing: Mutex<()>,
}

impl Group {
    pub(crate) fn new(local: &Arc<Local>) -> Self {
        Self {
            local: Arc::clone(local),
            view: watch::Sender::default(),
            leader_check: Signal::default(),
            request: Signal::default(),
            replay: Notify::new(),
            editing: Mutex::default(),
        }
    }

    pub(crate) fn raft(&self) -> Option<RaftNode<Sequencer>> {
        self.view.borrow().raft.clone()
    }

    /// Has the node check its leader.
    pub(crate) fn request_leader_check(&self) {
        self.leader_check.set();
    }

    /// Empties the queue, and restarts the Raft node, which then fills it from its last snapshot on.
    pub(crate) fn replay(&self, generation: u64) {
        self.local.queue.feed(generation);
        self.replay.notify_one();
    }

    /// Stops the Raft node, and releases its directory.
    pub(crate) async fn stop(&self) {
        self.local.queue.feed(0);
        if let Some(raft) = self.raft() {
            raft.shutdown().await;
        }
        self.view.send_modify(|view| {
            view.raft = None;
            view.leader = None;
            view.start_index = None;
            view.lost = None;
        });
    }

    /// Term in which `node` may begin with an empty log, if this node leads `generation` and `node` is no member.
    pub(crate) async fn admit(&self, node: NodeId, generation: u64) -> Option<u64> {
        let raft = self
            .raft()
            .filter(|_| self.view.borrow().generation == generation)?;
        // A group that has lost commands must not replace a log.
        self.view.borrow().start_index?;
        self.request.set();
        // No change of the members may be in flight, and the barrier proves that the members read below are current.
        let _editing = self.editing.lock().await;
        let before = raft.watch().leadership();
        raft.read_barrier(JOIN_TIMEOUT).await.ok()?;
        let leads = before.leader == Some(self.local.me()) && raft.watch().leadership() == before;
        (leads && !raft.members().nodes.contains_key(&node)).then_some(before.term)
    }
}
