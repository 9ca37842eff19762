//! Writer of a log: collects queued operations, writes them as one batch, syncs once, and notifies the callers.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, mpsc::Receiver},
    time::Duration,
};

use openraft::{RaftTypeConfig, vote::RaftVote};
use tokio::time::Instant;

use super::{
    batch::{Batch, Limits, Taken},
    batch_bytes::BatchBytes,
    batch_store::BatchStore,
    options::LogOptions,
    progress::ProgressFile,
    queue::{self, Change, Completion, Next, Op, Queued, Records},
    shared::{Shared, catch_panic},
};
use crate::error::StoreError;

pub(super) struct Writer<C: RaftTypeConfig> {
    pub(super) shared: Arc<Shared<C>>,
    /// Newest committed id that is not written yet; the inner `None` erases it.
    committed: Option<Option<Vec<u8>>>,
    /// True if the writer polls for a pending committed id, so that callers need not wake it.
    polls: bool,
    limits: Limits,
    tail_bytes: usize,
    committed_flush: Duration,
    store: BatchStore<C>,
    /// Buffer of the batches.
    bytes: BatchBytes,
}

/// Outcome of a batch whose callers are not notified yet.
pub(super) enum Written<C: RaftTypeConfig> {
    Durable(Taken<C>),
    Failed(Vec<Completion<C>>, Arc<StoreError>),
}

impl<C: RaftTypeConfig> Writer<C> {
    pub(super) fn new(shared: Arc<Shared<C>>, options: &LogOptions) -> Self {
        Self {
            store: BatchStore::new(Arc::clone(&shared), options.writer, options.tail_bytes),
            bytes: BatchBytes::new(),
            shared,
            committed: None,
            polls: false,
            limits: Limits {
                bytes: options.batch_bytes,
                entries: options.batch_entries,
                expected: 1,
            },
            tail_bytes: options.tail_bytes,
            committed_flush: options.committed_flush,
        }
    }

    /// Runs the writer thread until all senders are gone and the queue is empty.
    pub(super) fn run(mut self, queue: &Receiver<Queued<C>>) {
        if catch_unwind(AssertUnwindSafe(|| self.serve_all(queue))).is_ok() {
            return self.close();
        }
        // Without this error, later appends would wait for ever. The file is left as after a crash.
        let error = redb::Error::Io(io::Error::other("the thread that writes the log panicked"));
        let cause = self.shared.fail(StoreError::from_redb(&self.shared.path, error));
        for (op, _permit) in queue {
            fail_all(vec![op.completion], &cause);
        }
    }

    fn serve_all(&mut self, queue: &Receiver<Queued<C>>) {
        loop {
            match queue::wait(queue, self.idle_timeout()) {
                Next::Op(waiting) => self.serve(waiting, queue),
                Next::Idle => self.handle_idle(queue),
                Next::Closed => break,
            }
        }
    }

    /// Starts to poll for pending committed ids, so that they need not wake the writer.
    fn start_polling(&mut self) {
        if !self.polls {
            self.polls = true;
            self.shared.state().pending_committed.start_polling();
        }
    }

    /// Handles an idle timeout: writes a pending committed id, or stops polling until the next operation.
    fn handle_idle(&mut self, queue: &Receiver<Queued<C>>) {
        match self.shared.take_committed(queue) {
            Ok(committed) => {
                self.committed = committed.or_else(|| self.committed.take());
                self.polls = self
                    .shared
                    .state()
                    .pending_committed
                    .stop_polling_unless(self.committed.is_some());
                self.flush_committed();
            }
            Err(waiting) => self.serve(waiting, queue),
        }
    }

    fn serve(&mut self, (op, permit): Queued<C>, queue: &Receiver<Queued<C>>) {
        self.shared.metrics.dequeued();
        self.commit(op, Some(queue));
        drop(permit);
        self.start_polling();
    }

    /// Idle time after which a committed id is written by itself; `None` if no id is pending and none can arrive
    /// unnoticed, and the journal need not shrink.
    pub(super) fn idle_timeout(&self) -> Option<Duration> {
        let is_shrinking = self.store.is_shrinking() && self.shared.failure().is_none();
        (self.polls || self.committed.is_some() || is_shrinking).then_some(self.committed_flush)
    }

    /// Writes `first` and the operations queued after it, then notifies the callers. If the store has stopped, only
    /// reports the error.
    pub(super) fn commit(&mut self, first: Op<C>, queue: Option<&Receiver<Queued<C>>>) {
        if let Change::Committed(bytes) = first.change {
            // Written with the next transaction, or after the idle timeout.
            self.committed = Some(bytes);
            return;
        }
        let written = self.write(first, queue);
        self.complete(written);
    }

    /// Writes and syncs `first` and the operations queued after it, unless the store has stopped.
    pub(super) fn write(&mut self, first: Op<C>, queue: Option<&Receiver<Queued<C>>>) -> Written<C> {
        if let Some(cause) = self.shared.failure() {
            return Written::Failed(vec![first.completion], cause);
        }
        let shared = Arc::clone(&self.shared);
        let mut batch = Batch::new(first, queue, self.limits, &shared);
        let begin = Instant::now();
        self.bytes.clear(self.limits.bytes);
        let mut vote = None;
        while let Some(change) = batch.next() {
            self.bytes.push(&change);
            match change {
                Change::Append(records) => batch.taken.spent.push(records),
                Change::Vote(record) => vote = Some(record),
                Change::Purge { .. } | Change::Truncate { .. } | Change::Committed(_) => {}
            }
        }
        let mut taken = batch.taken;
        if let Some(committed) = taken.committed.take().or(self.committed.take()) {
            self.bytes.push(&Change::Committed(committed));
        }
        let vote = vote.filter(|_| {
            let before = shared.state().vote.clone();
            last_vote(&taken).map(RaftVote::leader_id) != before.as_ref().map(RaftVote::leader_id)
        });
        let purges = self.bytes.purge.is_some();
        let stored = self.store.store(&mut self.bytes, taken.last_append(), vote);
        match stored.and_then(|()| if purges { self.store.reclaim() } else { Ok(()) }) {
            Ok(()) => {
                self.limits.expected = taken.appends;
                let took = begin.elapsed();
                shared.metrics.committed(taken.entries, taken.bytes, took);
                Written::Durable(taken)
            }
            Err(error) => Written::Failed(taken.completions, shared.fail(error)),
        }
    }

    /// Notifies the callers of all operations in a transaction.
    pub(super) fn complete(&self, written: Written<C>) {
        match written {
            Written::Durable(taken) => self.acknowledge(taken),
            Written::Failed(completions, cause) => fail_all(completions, &cause),
        }
    }

    /// Writes a pending committed id, then closes the file. Later operations and readers get [`StoreError::Closed`].
    pub(super) fn close(&mut self) {
        if let Some(committed) = self.shared.state().pending_committed.take() {
            self.committed = Some(committed);
        }
        self.flush_committed();
        let ended = self.store.close();
        let path = &self.shared.path;
        let is_replaced = self
            .shared
            .progress()
            .as_ref()
            .is_some_and(|file| file.is_replaced(path));
        let Some(db) = self.shared.take_db() else { return };
        let closed = catch_panic(path, || {
            db.close().map_err(|error| StoreError::from_redb(path, error))
        });
        match ended.and(closed) {
            // The journal at that path has the entries of the other log.
            Ok(()) if is_replaced => {}
            Ok(()) => self.shared.remove_journal(),
            // Everything acknowledged is durable, and the next open repairs the file.
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "the log was not closed cleanly")
            }
        }
    }

    /// Writes a pending committed id in a batch of its own, and syncs the progress. For an idle or closing log.
    pub(super) fn flush_committed(&mut self) {
        let committed = self.committed.take();
        if self.shared.failure().is_some() {
            return;
        }
        let stored = committed.map_or(Ok(()), |bytes| {
            self.bytes.clear(self.limits.bytes);
            self.bytes.push(&Change::Committed(bytes));
            self.store.store(&mut self.bytes, None, None)
        });
        let _write = self.shared.activity.write();
        let stored = stored.and_then(|()| self.store.shrink_journal());
        if let Err(error) = stored.and_then(|()| self.shared.with_progress(ProgressFile::sync)) {
            self.shared.fail(error);
        }
    }

    fn acknowledge(&self, taken: Taken<C>) {
        {
            let mut state = self.shared.state();
            if let Some(vote) = last_vote(&taken) {
                state.vote = Some(vote.clone());
            }
            Records::reuse(taken.spent, &mut state.spare);
        }
        // Release the capacity first: notified callers submit their next operation at once.
        drop(taken.permits);
        for completion in taken.completions {
            match completion {
                Completion::Append { callback, .. } => callback.io_completed(Ok(())),
                // The caller may have stopped waiting for the vote.
                Completion::Vote { done, .. } => drop(done.send(Ok(()))),
                Completion::None => {}
            }
        }
        // Last, because no caller waits for it.
        self.shared.evict(self.tail_bytes);
    }
}

fn last_vote<C: RaftTypeConfig>(taken: &Taken<C>) -> Option<&C::Vote> {
    taken
        .completions
        .iter()
        .rev()
        .find_map(|completion| match completion {
            Completion::Vote { vote, .. } => Some(vote),
            Completion::Append { .. } | Completion::None => None,
        })
}

fn fail_all<C: RaftTypeConfig>(completions: Vec<Completion<C>>, cause: &Arc<StoreError>) {
    for completion in completions {
        let error = StoreError::Poisoned {
            cause: Arc::clone(cause),
        };
        match completion {
            Completion::Append { callback, .. } => callback.io_completed(Err(error.into())),
            Completion::Vote { done, .. } => drop(done.send(Err(error))),
            // Has no callback; the next call on the store returns the error.
            Completion::None => {}
        }
    }
}
