//! [`Batch`]: queued operations that the writer commits in one transaction.

use std::sync::mpsc::Receiver;

use openraft::RaftTypeConfig;
use tokio::sync::OwnedSemaphorePermit;

use super::{
    queue::{Change, Completion, Op, Queued, Records},
    shared::Shared,
};

/// Number of times that the writer polls an empty queue while it collects a batch, per append of the previous batch.
/// This takes 1 to 2 µs per append, and writing an append takes several.
///
/// Callers that were completed together submit their next appends together, about a microsecond apart. A sync for only
/// the first of them would make the others wait for two syncs. A single caller causes no waiting, and a drop in the
/// number of callers costs one full wait. The writer spins instead of yielding: on a busy machine it would get its core
/// back only after milliseconds.
const POLLS_PER_APPEND: usize = 64;

/// Operations of one transaction. They are taken from the queue while earlier ones are being written, so that callers
/// on other cores can submit more.
pub(super) struct Batch<'a, C: RaftTypeConfig> {
    first: Option<Op<C>>,
    /// `None` if the writer has no queue.
    queue: Option<&'a Receiver<Queued<C>>>,
    limits: Limits,
    /// Remaining polls of an empty queue for this batch, which limits its duration.
    polls_left: usize,
    shared: &'a Shared<C>,
    pub(super) taken: Taken<C>,
}

/// Size limits of a transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) bytes: usize,
    pub(super) entries: usize,
    /// Number of appends in the previous batch; the writer briefly waits for as many.
    pub(super) expected: usize,
}

/// Operations that a batch has taken from the queue.
pub(super) struct Taken<C: RaftTypeConfig> {
    pub(super) completions: Vec<Completion<C>>,
    pub(super) permits: Vec<OwnedSemaphorePermit>,
    /// Buffers of the written records, for reuse.
    pub(super) spent: Vec<Records>,
    pub(super) bytes: usize,
    pub(super) entries: usize,
    pub(super) appends: usize,
    /// Newest committed id in the batch; the inner `None` erases it.
    pub(super) committed: Option<Option<Vec<u8>>>,
}

impl<C: RaftTypeConfig> Taken<C> {
    /// Number of the newest append.
    pub(super) fn last_append(&self) -> Option<u64> {
        self.completions
            .iter()
            .rev()
            .find_map(|completion| match completion {
                Completion::Append { number, .. } => Some(*number),
                Completion::Vote { .. } | Completion::None => None,
            })
    }
}

impl<'a, C: RaftTypeConfig> Batch<'a, C> {
    pub(super) fn new(
        first: Op<C>,
        queue: Option<&'a Receiver<Queued<C>>>,
        limits: Limits,
        shared: &'a Shared<C>,
    ) -> Self {
        Self {
            first: Some(first),
            queue,
            limits,
            polls_left: limits.expected.saturating_mul(POLLS_PER_APPEND),
            shared,
            taken: Taken {
                completions: Vec::with_capacity(limits.expected),
                permits: Vec::with_capacity(limits.expected),
                spent: Vec::with_capacity(limits.expected),
                bytes: 0,
                entries: 0,
                appends: 0,
                committed: None,
            },
        }
    }

    /// Returns the next change to write, or `None` if the transaction should be committed. Never returns a committed
    /// id.
    pub(super) fn next(&mut self) -> Option<Change> {
        loop {
            let Op { change, completion } = match self.first.take() {
                Some(first) => first,
                None => self.next_queued()?,
            };
            let (bytes, entries) = change.size();
            self.taken.bytes = self.taken.bytes.saturating_add(bytes);
            self.taken.entries = self.taken.entries.saturating_add(entries);
            self.taken.completions.push(completion);
            self.taken.appends += usize::from(matches!(change, Change::Append(_)));
            if matches!(change, Change::Vote(_)) {
                // An election waits for this vote: include what is already queued, but do not wait for more.
                self.polls_left = 0;
            }
            match change {
                Change::Committed(bytes) => self.taken.committed = Some(bytes),
                Change::Append(_) | Change::Vote(_) | Change::Truncate { .. } | Change::Purge { .. } => {
                    return Some(change);
                }
            }
        }
    }

    /// Takes the next queued operation. Briefly waits for callers that were completed together with the previous batch.
    fn next_queued(&mut self) -> Option<Op<C>> {
        if self.taken.bytes >= self.limits.bytes || self.taken.entries >= self.limits.entries {
            return None;
        }
        let queue = self.queue?;
        loop {
            if let Ok(waiting) = queue.try_recv() {
                return Some(self.accept(waiting));
            }
            if self.taken.appends >= self.limits.expected || self.polls_left == 0 {
                break;
            }
            self.polls_left -= 1;
            std::hint::spin_loop();
        }
        match self.shared.take_committed(queue) {
            Ok(committed) => {
                self.taken.committed = committed.or_else(|| self.taken.committed.take());
                None
            }
            Err(waiting) => Some(self.accept(waiting)),
        }
    }

    fn accept(&mut self, (op, permit): Queued<C>) -> Op<C> {
        self.taken.permits.push(permit);
        self.shared.metrics.dequeued();
        op
    }
}
