//! Clients that write and read keys during every run. Their answers must be linearizable, and each write applied once.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rivven_cluster::{Client, Consistency, Outcome, WriteError, keys::SessionId};
use tokio::time::sleep;

use crate::{
    Trace,
    linear::{self, Key, Operation, Sight, Verdict},
    rng::Chance,
};

/// Prefix of the keys.
const PREFIX: &str = "rivven-sim/";

/// Key of the values of the maximum size.
pub(crate) const LARGE_KEY: &str = "rivven-sim/large";

/// Key whose writes show that the cluster serves.
pub(crate) const PROGRESS_KEY: &str = "rivven-sim/progress";

/// Number of keys. Few, so that the clients compete for them.
const KEYS: u64 = 3;

/// Maximum number of recorded operations. A longer history would take long to check.
const MAX_OPERATIONS: usize = 4_000;

/// Time to live of the sessions, in log time.
const SESSION_TTL: Duration = Duration::from_mins(10);

/// Number of attempts at a write whose outcome is unknown.
const ATTEMPTS: usize = 5;

/// Operations of the clients, and the answers that they got.
#[derive(Debug, Default)]
pub(crate) struct Keys(Mutex<History>);

#[derive(Debug, Default)]
struct History {
    operations: Vec<Operation>,
    /// Number of requests and answers so far, which orders them.
    moments: u64,
}

impl Keys {
    fn history(&self) -> MutexGuard<'_, History> {
        // The history remains usable after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the operations on an earlier cluster.
    pub(crate) fn clear(&self) {
        *self.history() = History::default();
    }

    /// Next moment.
    fn now(&self) -> u64 {
        let mut history = self.history();
        history.moments += 1;
        history.moments
    }

    /// Records an operation, and returns its position.
    fn record(&self, operation: Operation) -> usize {
        let operations = &mut self.history().operations;
        operations.push(operation);
        operations.len() - 1
    }

    /// Records the end of a write: that it was done, or that it had no effect.
    fn end(&self, write: usize, done: bool) {
        let returned = Some(self.now());
        if let Some(write) = self.history().operations.get_mut(write) {
            write.returned = returned;
            if !done {
                write.writes.clear();
            }
        }
    }

    /// Writes and reads until the history is full. `number` distinguishes the clients.
    pub(crate) async fn exercise(&self, client: &Client, number: u64, mut chance: Chance, trace: &Trace) {
        let mut session = None;
        let mut sequence = 0;
        while self.history().operations.len() < MAX_OPERATIONS {
            sleep(chance.millis(20, 150)).await;
            let key = Key::try_from(chance.below(KEYS)).unwrap_or_default();
            if chance.percent(40) {
                self.read(client, key).await;
                continue;
            }
            if session.is_none() {
                session = client.kv().open_session(SESSION_TTL).await.ok();
                sequence = 0;
            }
            let Some(id) = session else { continue };
            sequence += 1;
            let value = number << 32 | self.now();
            if !self.write(client, (key, value), (id, sequence), trace).await {
                session = None;
            }
        }
    }

    async fn read(&self, client: &Client, key: Key) {
        let invoked = self.now();
        let read = client
            .kv()
            .get(&format!("{PREFIX}{key}"), Consistency::Linearizable)
            .await;
        if let Ok(entry) = read {
            let value = entry.and_then(|entry| std::str::from_utf8(&entry.value).ok()?.parse().ok());
            self.record(Operation {
                invoked,
                returned: Some(self.now()),
                sees: vec![(key, Sight::Is(value))],
                writes: Vec::new(),
            });
        }
    }

    /// Writes a value, and repeats the write: if its outcome is unknown, and now and then if it was done. Returns
    /// `false` if the session cannot be used any more.
    async fn write(
        &self,
        client: &Client,
        (key, value): (Key, u64),
        (session, sequence): (SessionId, u64),
        trace: &Trace,
    ) -> bool {
        // Recorded at once: others may see the value before this client learns what became of the write.
        let recorded = self.record(Operation {
            invoked: self.now(),
            returned: None,
            sees: Vec::new(),
            writes: vec![(key, Some(value))],
        });
        let mut unknown = false;
        let mut revision = None;
        for _ in 0..ATTEMPTS {
            let kv = client.kv().with_id(session, sequence);
            let written: Result<u64, WriteError> = kv.put(format!("{PREFIX}{key}"), value.to_string()).await;
            match written {
                Ok(again) => {
                    let first = *revision.get_or_insert(again);
                    if first != again {
                        trace.violation(format!(
                            "write {sequence} of session {session} was applied at revision {first}, and again at {again}"
                        ));
                    }
                    if again % 4 != 0 {
                        break;
                    }
                }
                Err(error) if error.outcome() == Outcome::Unknown => unknown = true,
                // The answer to a repetition does not tell whether the first attempt was done.
                Err(_) => break,
            }
        }
        let done = revision.is_some();
        if done || !unknown {
            self.end(recorded, done);
        }
        done
    }

    /// Checks that an order of all operations explains their answers.
    pub(crate) fn check(&self, trace: &Trace) {
        let history = self.history();
        let operations = &history.operations;
        trace.event(format_args!("{} operations on keys", operations.len()));
        if let Verdict::Impossible { keys, stuck } = linear::check(operations) {
            let stuck: Vec<_> = stuck.iter().filter_map(|place| operations.get(*place)).collect();
            trace.violation(format!(
                "the answers are not linearizable: no order explains keys {keys:?}; the longest ends before {stuck:?}"
            ));
        }
    }
}
