//! [`Queue`]: the updates of one key in one process, and the [`Batch`] that they share.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, WeakShared};
use rivven_kv::{KvCommand, KvCompare, KvOp, KvTxn, Lifetime};
use rivven_types::{Explain as _, Explanation, internal::lock};
use tokio::time::Instant;

/// Conditions and expiry of the writes of one key.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteOptions {
    pub(crate) guards: Vec<KvCompare>,
    /// Lifetime of a key that is put or created.
    pub(crate) lifetime: Lifetime,
}

/// Decision of an update.
pub(crate) enum Change {
    Keep,
    Put(Bytes),
    Delete,
}

/// Decides on the value of a key. May be called again for a later value.
pub(super) type Decide<'a> = &'a mut (dyn FnMut(Option<&Bytes>) -> Change + Send);

/// Write of a batch, which returns whether the key was unchanged. Any update of the batch drives it.
pub(super) type Writing = BoxFuture<'static, Result<bool, Explanation>>;

/// Queues of the keys that are being updated.
#[derive(Clone, Debug, Default)]
pub(super) struct Queues(Arc<Mutex<BTreeMap<String, Weak<Queue>>>>);

/// Updates of one key.
pub(super) struct Queue {
    pub(super) key: String,
    pub(super) turn: tokio::sync::Mutex<Turn>,
    queues: Queues,
}

#[derive(Default)]
pub(super) struct Turn {
    /// The open batch and its write, which is gone if all its updates were dropped.
    pub(super) open: Option<(Batch, WeakShared<Writing>)>,
    /// Number of conflicts since the last success.
    pub(super) conflicts: u32,
    pub(super) paused_until: Option<Instant>,
    /// Time that an attempt after a conflict needs. An update that gives up earlier is certainly not done.
    pub(super) attempt_time: Duration,
}

pub(super) struct Batch {
    /// Revision of the key that was read; 0 if it was missing.
    pub(super) revision: u64,
    pub(super) guards: Vec<KvCompare>,
    pub(super) value: Option<Bytes>,
    pub(super) lifetime: Lifetime,
    pub(super) is_changed: bool,
    pub(super) updates: usize,
    /// Latest deadline of the updates.
    pub(super) deadline: Instant,
}

impl Batch {
    /// Lets one update decide. A change that the cluster would refuse fails alone.
    pub(super) fn add(
        &mut self,
        key: &str,
        options: &WriteOptions,
        deadline: Instant,
        decide: Decide<'_>,
    ) -> Result<(), Explanation> {
        match decide(self.value.as_ref()) {
            Change::Keep => {}
            Change::Put(value) => {
                let put = KvCommand::put_for(key, value.clone(), options.lifetime);
                put.check().map_err(|refusal| refusal.explain())?;
                if self.value.replace(value).is_none() {
                    self.lifetime = options.lifetime;
                }
                self.is_changed = true;
            }
            Change::Delete => {
                self.value = None;
                self.is_changed = true;
            }
        }
        self.updates += 1;
        self.deadline = self.deadline.max(deadline);
        Ok(())
    }

    pub(super) fn txn(&self, key: &str) -> KvTxn {
        let unchanged = KvTxn::new().when(KvCompare::mod_revision(key, self.revision));
        let txn = self.guards.iter().cloned().fold(unchanged, KvTxn::when);
        match (self.is_changed, self.value.clone()) {
            (false, _) => txn,
            (true, None) => txn.then(KvOp::delete(key)),
            (true, Some(value)) => txn.then(KvOp::Put {
                key: key.to_owned(),
                value,
                lifetime: self.lifetime,
            }),
        }
    }
}

impl Queues {
    pub(super) fn of(&self, key: &str) -> Arc<Queue> {
        let mut queues = lock(&self.0);
        if let Some(queue) = queues.get(key).and_then(Weak::upgrade) {
            return queue;
        }
        let queue = Arc::new(Queue {
            key: key.to_owned(),
            turn: tokio::sync::Mutex::default(),
            queues: self.clone(),
        });
        queues.insert(key.to_owned(), Arc::downgrade(&queue));
        queue
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        let mut queues = lock(&self.queues.0);
        // A later update may have replaced the entry.
        if queues
            .get(&self.key)
            .is_some_and(|queue| queue.strong_count() == 0)
        {
            queues.remove(&self.key);
        }
    }
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Queue").field(&self.key).finish()
    }
}
