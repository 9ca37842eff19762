//! [`Queue`]: committed commands on their way from the Raft group to the state. While the queue is full, further
//! commands wait in the Raft log.

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster::{raft::internal::Consumer, transport::admission::Admission};
use rivven_types::internal::lock;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};

use crate::state::{Context, Stamp, planted::is_planted};

/// A queue is full at this size in bytes. On a node with a small memory budget, the limit is lower.
const MAX_BYTES: usize = 16 << 20;

/// The queues of all states together may use `1 / BUDGET_SHARES` of the node's memory budget.
const BUDGET_SHARES: usize = 4;

/// Size limit in bytes for a batch of commands that are applied together. Once a batch has reached this size, no
/// further queue item is added to it.
const RUN_BYTES: usize = 4 << 20;

/// Bytes of memory that are counted for each command and each queue item, in addition to its content.
const OVERHEAD: usize = 64;

/// Work for the replica, in the order of the log.
pub(crate) enum Work {
    Commands {
        first: u64,
        version: u32,
        commands: Vec<Bytes>,
        kind: Kind,
        stamp: Stamp,
    },
    /// Request to hash the data for a comparison of the replicas. Holds the log index of the comparison.
    Compare(u64),
    Sync(SyncRequest),
}

/// Request to make the state durable.
pub(crate) struct SyncRequest {
    /// Whether to sync regardless of the cost. Without this flag, the replica may skip the sync if writing the whole
    /// state would cost more than replaying the commands.
    pub(crate) is_forced: bool,
    pub(crate) done: oneshot::Sender<bool>,
}

#[derive(Clone)]
pub(crate) struct Command {
    pub(crate) context: Context,
    pub(crate) version: u32,
    pub(crate) bytes: Bytes,
    pub(crate) kind: Kind,
}

impl Command {
    pub(crate) const fn index(&self) -> u64 {
        self.context.index
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Plain,
    /// Command with an idempotency key. Its caller may repeat it for minutes, and must then get the original answer.
    Keyed,
    /// Log entry that carries a version, but no command. It makes the replicas apply all migrations up to that version.
    NewVersion,
    /// A `NewVersion` entry that an operator has skipped. The replicas never apply its migrations.
    SkippedVersion,
    /// Migration command that the replica has inserted itself. No caller waits for its answer.
    Migration,
}

/// Latest timestamp of a command in the log, and the instant at which this node saw that timestamp.
#[derive(Clone, Copy)]
struct LogTime {
    time_ms: u64,
    seen: Instant,
}

impl LogTime {
    /// Returns the lowest timestamp for a new command: the log's latest timestamp, plus 15/16 of the time since `seen`.
    ///
    /// The log's latest timestamp can lie in the future, if the clocks ran ahead and were then corrected. New commands
    /// then get this value instead of the clock's time. The value keeps advancing, so that timers still fire. It
    /// advances more slowly than real time, so that the corrected clocks eventually catch up with it.
    fn advanced_ms(self) -> u64 {
        let elapsed = self.seen.elapsed();
        let advance = u64::try_from((elapsed - elapsed / 16).as_millis()).unwrap_or(0);
        self.time_ms.saturating_add(advance)
    }
}

/// Next step of a replica.
pub(crate) enum Next {
    Apply(Vec<Command>),
    Compare(u64),
    Sync(SyncRequest),
    /// Commands are missing between the last applied command and the start of the queue. `is_in_log` is `true` if the
    /// Raft log may still have the missing commands, so that replaying the log is worth a try.
    Gap {
        is_in_log: bool,
    },
    Wait,
}

/// Whether the replica currently applies the queued commands, needs them later, or does not need them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    Applying,
    /// The replica does not apply commands now, but will need them later, so the queue keeps them.
    #[default]
    Holding,
    /// The queue drops the commands, because the replica will get a full copy of the data from another replica.
    /// `may_forget` says whether the Raft log may be compacted past the dropped commands, which is safe if enough other
    /// replicas have applied them.
    Discarding {
        may_forget: bool,
    },
}

struct Item {
    /// Index of the last command that precedes this queue item in the log.
    previous: u64,
    since: Instant,
    bytes: usize,
    work: Work,
}

#[derive(Default)]
struct Items {
    /// Number of the current [`Feed`], the handle that fills the queue. Calls on a feed with a lower number are
    /// ignored.
    run: u64,
    generation: u64,
    mode: Mode,
    items: VecDeque<Item>,
    bytes: usize,
    /// Index of the last command that the queue has received from the Raft log.
    end: u64,
    /// Whether any item has left the queue since the queue was last reset. If so, commands that the replica lacks may
    /// have left with it, and replaying the Raft log may put them back into the queue.
    has_dropped: bool,
    time: Option<LogTime>,
}

pub(crate) struct Queue {
    admission: Admission,
    /// Number of states on this node.
    states: usize,
    items: Mutex<Items>,
    arrived: Notify,
    left: Notify,
}

impl Items {
    fn push(&mut self, work: Work) {
        let previous = self.end;
        let mut bytes = OVERHEAD;
        if let Work::Commands {
            first,
            commands,
            stamp,
            ..
        } = &work
        {
            self.note_time(stamp.time_ms);
            self.end = first + commands.len() as u64 - 1;
            bytes += commands
                .iter()
                .map(|command| command.len() + OVERHEAD)
                .sum::<usize>();
        }
        if matches!(self.mode, Mode::Discarding { .. }) {
            self.has_dropped = true;
            return;
        }
        self.bytes += bytes;
        let since = Instant::now();
        self.items.push_back(Item {
            previous,
            since,
            bytes,
            work,
        });
    }

    fn note_time(&mut self, time_ms: u64) {
        if time_ms > self.time.map_or(0, LogTime::advanced_ms) {
            let seen = Instant::now();
            self.time = Some(LogTime { time_ms, seen });
        }
    }

    fn pop(&mut self) -> Option<Work> {
        let item = self.items.pop_front()?;
        self.bytes -= item.bytes;
        self.has_dropped = true;
        Some(item.work)
    }

    fn restart_at(&mut self, end: u64) {
        self.items.clear();
        self.bytes = 0;
        self.end = end;
        self.has_dropped = false;
    }

    fn floor(&self) -> u64 {
        self.items.front().map_or(self.end, |item| item.previous)
    }

    /// Next step for a replica that has applied the commands up to the index `applied`. Commands leave the queue only
    /// once they are applied, so that a failed attempt can be retried.
    fn next(&mut self, applied: u64, most: usize) -> Next {
        loop {
            if self.floor() > applied && !is_planted("state-gap-unnoticed") {
                return Next::Gap {
                    is_in_log: self.has_dropped,
                };
            }
            let Some(item) = self.items.front() else {
                return Next::Wait;
            };
            let is_current = item.previous == applied || is_planted("state-late-hash");
            if let Work::Commands { first, commands, .. } = &item.work
                && first + commands.len() as u64 > applied + 1
            {
                return Next::Apply(self.commands(applied, most));
            }
            match self.pop() {
                Some(Work::Compare(id)) if is_current => return Next::Compare(id),
                Some(Work::Sync(request)) => return Next::Sync(request),
                // Drop the item. It either holds commands that the replica has already applied, or asks for a
                // comparison at an index that the replica has already passed.
                Some(Work::Commands { .. } | Work::Compare(_)) | None => {}
            }
        }
    }

    fn commands(&self, applied: u64, most: usize) -> Vec<Command> {
        let mut run = Vec::new();
        let mut bytes = 0;
        for item in &self.items {
            let Work::Commands {
                first,
                version,
                commands,
                kind,
                stamp,
            } = &item.work
            else {
                break;
            };
            let is_new = |index: u64| index > applied || is_planted("state-batch-from-its-start");
            let numbered = (*first..).zip(commands).filter(|(index, _)| is_new(*index));
            let commands = numbered.take(most - run.len()).map(|(index, bytes)| Command {
                context: Context {
                    index,
                    stamp: stamp.clone(),
                },
                version: *version,
                bytes: bytes.clone(),
                kind: *kind,
            });
            run.extend(commands);
            bytes += item.bytes;
            if run.len() == most || bytes >= RUN_BYTES {
                break;
            }
        }
        run
    }
}

impl Queue {
    /// Creates the queue of one state. `states` is the number of states on the node, whose queues share a part of the
    /// memory budget of `admission`.
    pub(crate) fn new(admission: Admission, states: usize) -> Self {
        Self {
            admission,
            states,
            items: Mutex::default(),
            arrived: Notify::new(),
            left: Notify::new(),
        }
    }

    /// Empties the queue for a restart of the Raft node, and returns a new `Feed`. Earlier feeds no longer have any
    /// effect.
    pub(crate) fn feed(self: &Arc<Self>, generation: u64) -> Feed {
        let run = self.change(|items| {
            items.restart_at(0);
            items.time = None;
            items.run += 1;
            items.generation = generation;
            items.run
        });
        Feed {
            queue: Arc::clone(self),
            run,
        }
    }

    /// Returns the next step for a replica that has applied the commands up to the index `applied`. The step has at
    /// most `most` commands. `generation` is the number of the replica's Raft group. If the queue holds the commands of
    /// another group, the step is `Next::Wait`.
    pub(crate) fn next(&self, generation: u64, applied: u64, most: usize) -> Next {
        let mut items = lock(&self.items);
        let next = if items.generation == generation {
            items.next(applied, most)
        } else {
            Next::Wait
        };
        drop(items);
        self.left.notify_waiters();
        next
    }

    /// Waits until the queue has changed, so that the replica should call [`Self::next`] again. Only one task may wait
    /// here.
    pub(crate) async fn arrival(&self) {
        self.arrived.notified().await;
    }

    pub(crate) fn set_mode(&self, mode: Mode) {
        self.change(|items| {
            items.mode = mode;
            match mode {
                Mode::Applying => {}
                // The replica handles no queue items in the mode `Holding`, so a queued sync request would go
                // unanswered. Drop these requests, so that their senders stop waiting.
                Mode::Holding => {
                    items.items.retain(|item| !matches!(item.work, Work::Sync(_)));
                    items.bytes = items.items.iter().map(|item| item.bytes).sum();
                }
                Mode::Discarding { .. } => while items.pop().is_some() {},
            }
        });
    }

    /// Index of the last command before the queue's first item, or of the last received command if the queue is empty.
    /// A replica can continue from the queue only if it has applied the commands up to this index.
    pub(crate) fn floor(&self) -> u64 {
        lock(&self.items).floor()
    }

    /// Index of the last command that has arrived.
    pub(crate) fn end(&self) -> u64 {
        lock(&self.items).end
    }

    /// Earliest timestamp that a new command may get, in milliseconds since 1970.
    pub(crate) fn earliest_time_ms(&self) -> u64 {
        lock(&self.items).time.map_or(0, LogTime::advanced_ms)
    }

    /// Time for which the first item has waited.
    pub(crate) fn delay(&self) -> Duration {
        lock(&self.items)
            .items
            .front()
            .map_or(Duration::ZERO, |item| item.since.elapsed())
    }

    /// Number of queued commands with an index above `applied`.
    pub(crate) fn waiting(&self, applied: u64) -> u64 {
        let beyond = |item: &Item| match &item.work {
            Work::Commands { first, commands, .. } => {
                let len = commands.len() as u64;
                len.min((first + len).saturating_sub(applied + 1))
            }
            _ => 0,
        };
        lock(&self.items).items.iter().map(beyond).sum()
    }

    /// Asks the replica to apply all commands that are queued so far, and to sync its data to disk. Returns whether the
    /// Raft log may now be compacted past these commands.
    pub(crate) async fn sync(&self, is_forced: bool) -> bool {
        let (done, result) = oneshot::channel();
        let mode = self.change(|items| {
            if items.mode == Mode::Applying && items.generation > 0 {
                items.push(Work::Sync(SyncRequest { is_forced, done }));
            }
            items.mode
        });
        result
            .await
            .unwrap_or(mode == Mode::Discarding { may_forget: true })
    }

    /// Size in bytes at which the queue is full. The size is at least 1, so an empty queue is never full.
    fn max_bytes(&self) -> usize {
        self.memory_share().clamp(1, MAX_BYTES)
    }

    /// Bytes of the node's memory budget that this state may use for its queue. The state may use the same amount again
    /// for its cached answers.
    pub(crate) fn memory_share(&self) -> usize {
        self.admission.memory_limit() / BUDGET_SHARES / self.states.max(1)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Items) -> T) -> T {
        let result = change(&mut lock(&self.items));
        self.arrived.notify_one();
        self.left.notify_waiters();
        result
    }
}

/// Handle through which the state's Raft instance puts committed commands into the queue. Once that instance has
/// restarted, the old handle has no effect.
#[derive(Clone)]
pub(crate) struct Feed {
    queue: Arc<Queue>,
    run: u64,
}

impl Feed {
    pub(crate) fn push(&self, work: Work) {
        self.change(|items| items.push(work));
    }

    /// Empties the queue, and continues after a snapshot whose last command has the index `end` and the time `time_ms`.
    pub(crate) fn jump_to(&self, end: u64, time_ms: u64) {
        self.change(|items| {
            items.restart_at(end);
            items.note_time(time_ms);
        });
    }

    fn change(&self, change: impl FnOnce(&mut Items)) {
        self.queue
            .change(|items| (items.run == self.run).then(|| change(items)));
    }

    fn is_current(&self) -> bool {
        lock(&self.queue.items).run == self.run
    }
}

impl Consumer for Feed {
    fn has_room(&self) -> BoxFuture<'_, ()> {
        async move {
            loop {
                let left = pin!(self.queue.left.notified());
                let max_bytes = self.queue.max_bytes();
                if lock(&self.queue.items).bytes < max_bytes || !self.is_current() {
                    return;
                }
                left.await;
            }
        }
        .boxed()
    }

    fn secure(&self) -> BoxFuture<'_, bool> {
        async move { self.is_current() && self.queue.sync(false).await && self.is_current() }.boxed()
    }
}

#[cfg(test)]
mod position;
#[cfg(test)]
mod tests;
