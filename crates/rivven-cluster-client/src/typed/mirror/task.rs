//! The task of a mirror, which is the same for all types of values.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use rivven_kv::{KeyRange, KvEntry, shared_map::SharedMap};
use rivven_transport::TaskGroup;
use rivven_types::{Explanation, codes};
use tokio::{sync::watch, task::coop::consume_budget};

use crate::{
    Kv,
    typed::{
        follow::{Follow, Step, is_compacted, is_final},
        key_watch::Decode,
    },
};

/// Maximum number of attempts at the first snapshot, if the history drops its revision before all parts are read.
const FIRST_LOAD_ATTEMPTS: u32 = 4;

type Value = Arc<dyn Any + Send + Sync>;

/// State of a mirror. A clone takes constant time, and a change after it copies one path of the tree.
#[derive(Clone, Default)]
pub(super) struct Replica {
    pub(super) revision: u64,
    pub(super) slots: SharedMap<Arc<str>, Slot>,
    pub(super) is_current: bool,
    /// Reason why the mirror has ended.
    pub(super) end: Option<Arc<Explanation>>,
}

#[derive(Clone)]
pub(super) struct Slot {
    mod_revision: u64,
    pub(super) value: Result<Value, Arc<Explanation>>,
}

struct Task {
    prefix: String,
    follow: Follow,
    decode: Decode<Value>,
    replica: Replica,
}

/// Loads the keys of `prefix`, and starts a task that runs until all receivers are dropped.
pub(super) fn start(
    kv: Kv,
    prefix: String,
    decode: Decode<Value>,
) -> BoxFuture<'static, Result<watch::Receiver<Replica>, Explanation>> {
    Box::pin(async move {
        let mut task = Task {
            follow: Follow::new(kv, KeyRange::prefix(&prefix)),
            prefix,
            decode,
            replica: Replica::default(),
        };
        let mut attempts = 1;
        while let Err(error) = task.advance().await {
            if !is_compacted(&error) || attempts == FIRST_LOAD_ATTEMPTS {
                return Err(error);
            }
            attempts += 1;
        }
        let (sender, receiver) = watch::channel(task.replica.clone());
        TaskGroup::current().spawn(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                () = task.run(&sender) => {}
            }
        });
        Ok(receiver)
    })
}

impl Task {
    async fn run(&mut self, sender: &watch::Sender<Replica>) {
        while self.replica.end.is_none() {
            if let Err(error) = self.advance().await {
                let was_current = std::mem::replace(&mut self.replica.is_current, false);
                if is_final(&error) {
                    self.replica.end = Some(Arc::new(error));
                } else if was_current {
                    tracing::info!(prefix = ?self.prefix, code = error.code(), "a mirror loads its keys again");
                } else {
                    continue;
                }
            }
            sender.send_replace(self.replica.clone());
        }
    }

    /// Applies the next snapshot or changes.
    async fn advance(&mut self) -> Result<(), Explanation> {
        let mut failures = Failures::default();
        match self.follow.next().await? {
            Step::Snapshot { revision, entries } => {
                let mut slots = SharedMap::default();
                for (key, entry) in entries {
                    let slot = self.slot(&key, &entry, &mut failures);
                    slots.insert(Arc::from(key), slot);
                    consume_budget().await;
                }
                self.replica.slots = slots;
                self.replica.revision = revision;
            }
            Step::Changes(events) => {
                for event in events {
                    self.replica.revision = event.revision;
                    if let Some(entry) = &event.entry {
                        let slot = self.slot(&event.key, entry, &mut failures);
                        self.replica.slots.insert(Arc::from(event.key), slot);
                    } else {
                        self.replica.slots.remove(event.key.as_str());
                    }
                    consume_budget().await;
                }
            }
        }
        self.replica.is_current = true;
        if let Some(first) = failures.first {
            tracing::warn!(count = failures.count, first = %first, "a mirror cannot decode some values");
        }
        Ok(())
    }

    /// Decodes an entry, unless the mirror has it already.
    fn slot(&self, key: &str, entry: &KvEntry, failures: &mut Failures) -> Slot {
        let mod_revision = entry.mod_revision;
        let known = self.replica.slots.get(key);
        if let Some(slot) = known.filter(|slot| slot.mod_revision == mod_revision) {
            return slot.clone();
        }
        let decoded = catch_unwind(AssertUnwindSafe(|| (self.decode)(key, &entry.value)));
        let decoded = decoded.unwrap_or_else(|_| {
            let cause = format_args!("the program panicked when it decoded the value of key {key:?}");
            Err(Explanation::new(codes::VALUE_NOT_DECODABLE, cause))
        });
        let value = decoded.map_err(Arc::new);
        if let Err(error) = &value {
            failures.count += 1;
            failures.first.get_or_insert_with(|| Arc::clone(error));
        }
        Slot { mod_revision, value }
    }
}

/// Values of one step that could not be decoded, for one line of the log.
#[derive(Default)]
struct Failures {
    count: usize,
    first: Option<Arc<Explanation>>,
}
