//! Steps of a leader: from its disk to its followers, and below the watermark.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use rivven_cluster::{Lapsed, Lead};
use tokio::{sync::watch, time::Instant};

use super::state::{Commit, Due, Leading, Node, Replica, Status, Watched};
use crate::{Batch, protocol::Leader, wire::MAX_READ_BYTES};

impl Leading {
    pub(super) fn new(lead: Lead, core: Leader) -> Self {
        let status = Status {
            watermark: core.watermark(),
            are_too_few: false,
        };
        Self {
            lead,
            core,
            queue: Vec::new(),
            written: watch::Sender::default(),
            is_releasing: false,
            tail: VecDeque::new(),
            permits: VecDeque::new(),
            next_commit: Weak::new(),
            status: watch::Sender::new(status),
            wake: Arc::default(),
            watched: Watched::default(),
        }
    }

    /// Acts on the inputs that the core has got: commits, queues pieces, and wakes the supervisor if it has work.
    pub(super) fn settle(&mut self, node: &Arc<Node>, replica: &Arc<Replica>) {
        self.settle_with(node, replica, &mut |due| (node.send)(node, due));
    }

    /// Like [`Self::settle`], but passes the followers that need a piece to `send`.
    pub(super) fn settle_with(&mut self, node: &Node, replica: &Arc<Replica>, send: &mut dyn FnMut(Due)) {
        let needed = self.advance_with(node, replica, send);
        let is_earlier = |timeout| self.watched.timeout.is_none_or(|watched| timeout < watched);
        if needed.timeout.is_some_and(is_earlier)
            || (needed.lease && !self.watched.lease)
            || (needed.report && !self.watched.report)
        {
            self.wake.notify_one();
        }
    }

    /// Commits and queues pieces. Returns the events that the supervisor has to wait for.
    pub(super) fn advance(&mut self, node: &Arc<Node>, replica: &Arc<Replica>) -> Watched {
        self.advance_with(node, replica, &mut |due| (node.send)(node, due))
    }

    fn advance_with(&mut self, node: &Node, replica: &Arc<Replica>, send: &mut dyn FnMut(Due)) -> Watched {
        let in_sync = self.lead.in_sync();
        let refusal = self.lead.acknowledge(&in_sync).err();
        let now = Instant::now();
        self.core.set_lag_limit(node.pace.lag_limit(now));
        self.core.advance(now, &in_sync, refusal.is_none());
        let status = Status {
            watermark: self.core.watermark(),
            are_too_few: refusal == Some(Lapsed::TooFewInSync),
        };
        self.pass_to_readers(status.watermark.offset);
        // Too few replicas may last for hours, and their followers can read from the disk.
        let keep_from = if status.are_too_few {
            u64::MAX
        } else {
            status.watermark.offset
        };
        self.tail
            .drain(..self.tail.partition_point(|batch| batch.end() <= keep_from));
        self.permits
            .drain(..self.permits.partition_point(|held| held.end <= keep_from));
        self.status
            .send_if_modified(|known| std::mem::replace(known, status) != status);
        while let Some(to) = self.core.poll_due() {
            let replica = Arc::clone(replica);
            let epoch = self.lead.epoch();
            send(Due { replica, epoch, to });
        }
        Watched {
            timeout: self.core.poll_timeout(),
            lease: refusal.is_some() && !status.are_too_few && !self.core.is_settled(),
            report: self.core.wanted_in_sync(status.are_too_few).is_some(),
        }
    }

    /// Place that gets the next batches that are committed.
    pub(super) fn await_commit(&mut self) -> Arc<Commit> {
        let commit = self.next_commit.upgrade().unwrap_or_default();
        self.next_commit = Arc::downgrade(&commit);
        commit
    }

    /// Gives the batches of the tail below `watermark` to the readers that wait.
    fn pass_to_readers(&mut self, watermark: u64) {
        let count = self.tail.partition_point(|batch| batch.end() <= watermark);
        if count > 0
            && let Some(commit) = std::mem::take(&mut self.next_commit).upgrade()
        {
            commit.get_or_init(|| Batch::first_within(self.tail.range(..count), MAX_READ_BYTES));
        }
    }

    /// Batches from `offset` on, if they are in memory: one, and further ones up to `max_bytes`.
    pub(super) fn recent(&self, offset: u64, max_bytes: usize) -> Option<Vec<Batch>> {
        let first = self.tail.binary_search_by_key(&offset, Batch::offset).ok()?;
        Some(Batch::first_within(self.tail.range(first..), max_bytes))
    }
}
