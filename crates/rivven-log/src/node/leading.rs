//! Appends of a leader: from its queue to its disk, to its followers, and below the watermark.

use std::{collections::VecDeque, io, sync::Arc};

use rivven_cluster::{Lapsed, Lead, LeaderEpoch};
use tokio::{sync::watch, time::Instant};

use super::{
    disk::Slot,
    metrics::{APPENDED_BYTES, APPENDED_RECORDS},
    state::{Due, Leading, Node, Queued, Replica, Status, Watched, lock},
};
use crate::{Batch, protocol::Leader};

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
            is_writing: false,
            is_releasing: false,
            tail: VecDeque::new(),
            permits: VecDeque::new(),
            status: watch::Sender::new(status),
            wake: Arc::default(),
            watched: Watched::default(),
        }
    }

    /// Queues an append. Those that arrive during one sync share the next.
    pub(super) fn push(&mut self, node: &Arc<Node>, replica: &Arc<Replica>, append: Queued) {
        self.queue.push(append);
        if !std::mem::replace(&mut self.is_writing, true) {
            let epoch = self.lead.epoch();
            node.tasks
                .spawn(write(Arc::clone(node), Arc::clone(replica), epoch));
        }
    }

    /// Acts on the inputs that the core has got: commits, queues pieces, and wakes the supervisor if it has work.
    pub(super) fn settle(&mut self, node: &Arc<Node>, replica: &Arc<Replica>) {
        let needed = self.advance(node, replica);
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
        let in_sync = self.lead.in_sync();
        let refusal = self.lead.acknowledge(&in_sync).err();
        let now = Instant::now();
        self.core.set_lag_limit(node.pace.lag_limit(now));
        self.core.advance(now, &in_sync, refusal.is_none());
        let status = Status {
            watermark: self.core.watermark(),
            are_too_few: refusal == Some(Lapsed::TooFewInSync),
        };
        // Too few replicas may last for hours, and their followers can read from the disk.
        let keep_from = if status.are_too_few {
            u64::MAX
        } else {
            status.watermark.offset
        };
        self.tail
            .drain(..self.tail.partition_point(|batch| batch.end() <= keep_from));
        self.permits
            .drain(..self.permits.partition_point(|(end, _)| *end <= keep_from));
        self.status
            .send_if_modified(|known| std::mem::replace(known, status) != status);
        while let Some(to) = self.core.poll_due() {
            let (replica, epoch) = (Arc::clone(replica), self.lead.epoch());
            (node.send)(node, Due { replica, epoch, to });
        }
        Watched {
            timeout: self.core.poll_timeout(),
            lease: refusal.is_some() && !status.are_too_few && !self.core.is_settled(),
            report: self.core.wanted_in_sync(status.are_too_few).is_some(),
        }
    }

    /// Batches from `offset` on, if they are in memory: one, and further ones up to `max_bytes`.
    pub(super) fn recent(&self, offset: u64, max_bytes: usize) -> Option<Vec<Batch>> {
        let first = self.tail.binary_search_by_key(&offset, Batch::offset).ok()?;
        let mut bytes = 0;
        let fits = |batch: &&Batch| {
            let is_first = bytes == 0;
            bytes += batch.bytes().len();
            is_first || bytes <= max_bytes
        };
        Some(self.tail.range(first..).take_while(fits).cloned().collect())
    }
}

/// Writes the queue of a leader until it is empty.
async fn write(node: Arc<Node>, replica: Arc<Replica>, epoch: LeaderEpoch) {
    loop {
        let time_ms = node.time_ms().await;
        let round = move |node: &Arc<Node>, replica: &Arc<Replica>, slot| {
            write_once(node, replica, slot, (epoch, time_ms))
        };
        node.exclusively(&replica, round).await;
        let continues = replica.leading(epoch, |leading| {
            leading.is_writing = !leading.queue.is_empty();
            leading.is_writing
        });
        if continues != Some(true) {
            return;
        }
    }
}

/// Appends the queued batches, and syncs them while the followers get them. Blocks.
fn write_once(
    node: &Arc<Node>,
    replica: &Arc<Replica>,
    mut slot: Slot,
    (epoch, time_ms): (LeaderEpoch, u64),
) -> Option<()> {
    let fail = |error: io::Error| node.fail(replica, &error);
    let queue = replica.leading(epoch, |leading| std::mem::take(&mut leading.queue))?;
    let queue = queue.into_iter().filter(|append| !append.answer.is_closed());
    let (proposals, permits, answers): (Vec<_>, Vec<_>, Vec<_>) = queue
        .map(|append| (append.proposal, append.permits, append.answer))
        .collect();
    let storage = slot.as_mut().filter(|storage| storage.is_in(epoch))?;
    let (results, batches) = storage.accept(&proposals, time_ms).map_err(fail).ok()?;
    drop(proposals);
    let written = batches
        .first()
        .zip(batches.last())
        .map(|(first, last)| (first.offset(), last.end()));
    if let Some((offset, end)) = written {
        let bytes: usize = batches.iter().map(|batch| batch.bytes().len()).sum();
        metrics::counter!(APPENDED_RECORDS).increment(end - offset);
        metrics::counter!(APPENDED_BYTES).increment(bytes as u64);
        replica.leading(epoch, |leading| {
            leading.core.handle_written(end);
            leading.tail.extend(batches);
            leading.permits.push_back((end, permits));
            leading.settle(node, replica);
        });
    }
    for (answer, result) in answers.into_iter().zip(results) {
        // The caller may have stopped waiting.
        let _ = answer.send(result);
    }
    let (_, end) = written?;
    // Reads go on during the sync.
    let slot = slot.downgrade();
    let storage = slot.as_ref()?;
    storage.sync().map_err(fail).ok()?;
    lock(&replica.state).summary = Some(storage.summary());
    replica.leading(epoch, |leading| {
        leading.core.handle_synced(end);
        leading.settle(node, replica);
    })
}
