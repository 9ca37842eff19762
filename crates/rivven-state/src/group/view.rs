//! [`Group`]: the data that the tasks of a Raft group share on this node, and the [`View`] of the group that the
//! replica reads.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{NodeId, RaftNode};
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
    /// Leader of the group, once it has proven to this node that it has a quorum. While this node has no log, this
    /// field holds the leader that other nodes report.
    pub(crate) leader: Option<NodeId>,
    /// Time since which this group has had no leader although the cluster has one.
    pub(crate) unled_since: Option<Instant>,
    /// The replica counts as caught up once it has applied this index. The index is the end of the group's log, as
    /// found by the first successful leader check after the Raft node started.
    pub(crate) start_index: Option<u64>,
    /// Set while the group's log ends before an index that the group is known to have reached. Such a loss of commands
    /// means that the members run on outdated copies of their logs.
    pub(crate) lost: Option<LogExtent>,
    /// Reason why the Raft node has stopped permanently: the leader lacks entries that this node has.
    pub(crate) contradiction: Option<String>,
    /// Reason why this node does not take part in the group: its log is missing or unusable.
    pub(crate) log_failure: Option<String>,
}

/// End of the group's log, together with the highest index that the group is known to have reached. If the log ends
/// before that index, the group has lost commands.
#[derive(Clone, Copy)]
pub(crate) struct LogExtent {
    /// Index of the last command in the log.
    pub(super) end: u64,
    /// Highest index that the group is known to have reached, according to the cluster's metadata or this replica's
    /// data.
    pub(super) known: u64,
}

impl LogExtent {
    pub(super) const fn lacks_commands(self) -> bool {
        self.end < self.known
    }
}

impl View {
    /// Returns an error message if the group has lost commands. The message names the cause and the remedy.
    pub(crate) fn loss(&self, name: &str) -> Option<String> {
        let Some(LogExtent { end, known }) = self.lost else {
            return self.contradiction.clone();
        };
        Some(format!(
            "its log ends at command {end}, but it has had command {known}: `states/{name}` is an old copy on the voters; put \
             the newest copies back, or accept the loss by a restore of `rivven-node backup save FILE --only keys --stale`"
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
    /// Set when the leader may be gone. The election task then checks the leader.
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

    /// Asks the election task to check that the group's leader still has a quorum.
    pub(crate) fn request_leader_check(&self) {
        self.leader_check.set();
    }

    /// Empties the queue and restarts the Raft node. The Raft node then replays its log into the queue, starting at its
    /// last snapshot.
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

    /// Decides whether `node` may join the group with an empty log. If so, returns the Raft term in which the new log
    /// starts.
    ///
    /// Returns `None` if this node does not lead the group `generation`, or if `node` is still a member of the group.
    pub(crate) async fn admit(&self, node: NodeId, generation: u64) -> Option<u64> {
        let raft = self
            .raft()
            .filter(|_| self.view.borrow().generation == generation)?;
        // Admit no node until a leader check has confirmed that the group's log has lost no commands. (That check sets
        // `start_index`.) A joining node discards its old log. If commands were lost, that old log might hold their
        // only copy.
        self.view.borrow().start_index?;
        self.request.set();
        // The lock ensures that no membership change is in flight. The barrier proves that the members read below are
        // current.
        let _editing = self.editing.lock().await;
        let before = raft.watch().leadership();
        raft.read_barrier(JOIN_TIMEOUT).await.ok()?;
        let leads = before.leader == Some(self.local.me()) && raft.watch().leadership() == before;
        (leads && !raft.members().nodes.contains_key(&node)).then_some(before.term)
    }
}
