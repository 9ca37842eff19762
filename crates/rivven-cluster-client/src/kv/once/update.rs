//! Reads, changes and writes one key, until no other writer has come between the read and the write.
//!
//! The updates of one key in one process take turns, and share their round trips. The first reads the key and opens a
//! *batch*. Each update that waits then changes the value of the batch. One transaction writes the result if the key is
//! unchanged, and otherwise they all start again. So only processes compete for a key, and they back off at random.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::Shared};
use rivven_kv::{KvCompare, KvOp, KvTxn, Lifetime};
use rivven_raft_client::Consistency;
use rivven_types::{ErrorClass, Explain as _, Explanation, codes, internal::SplitMix64};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::queue::{Batch, Decide, Queue, Turn, WriteOptions, Writing};
use crate::Kv;

/// Longest pause after a conflict. Below it, the pause doubles with each conflict, from the duration of a write on.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Time by which a write ends before its updates do, so that they get its error.
const WRITE_MARGIN: Duration = Duration::from_millis(2);

impl Kv {
    /// Runs `op` if the guards hold. Returns the revision.
    pub(crate) async fn write_guarded(
        &self,
        key: &str,
        guards: &[KvCompare],
        op: Option<KvOp>,
    ) -> Result<u64, Explanation> {
        let txn = guards.iter().cloned().fold(KvTxn::new(), KvTxn::when);
        let committed = self.txn(op.into_iter().fold(txn, KvTxn::then)).await;
        let committed = committed.map_err(|error| error.explain())?;
        if committed.succeeded {
            return Ok(committed.revision);
        }
        let guarding = Vec::from_iter(guards.iter().map(|guard| &guard.key));
        let cause =
            format_args!("key {key:?} was not written, because a condition on {guarding:?} does not hold");
        Err(Explanation::new(codes::GUARD_FAILED, cause))
    }

    /// Applies the last decision of `decide` to `key`, atomically with the read of the value on which it has decided.
    pub(crate) async fn update(
        &self,
        key: &str,
        options: &WriteOptions,
        decide: Decide<'_>,
    ) -> Result<(), Explanation> {
        let deadline = Instant::now() + self.timeout;
        let writer = self.guards.shared.writers.of(&self.backend);
        let queue = writer.queues.of(key);
        loop {
            let write = self.join(&queue, options, deadline, decide).await?;
            let Ok(written) = timeout_at(deadline, write).await else {
                let cause = format_args!(
                    "the update of key {key:?} got no answer within {:?}",
                    self.timeout
                );
                return Err(Explanation::new(codes::UNKNOWN_OUTCOME, cause));
            };
            if written? {
                return Ok(());
            }
        }
    }

    /// Adds an update to the open batch, or to a new one. Returns the write of that batch.
    async fn join(
        &self,
        queue: &Arc<Queue>,
        options: &WriteOptions,
        deadline: Instant,
        decide: Decide<'_>,
    ) -> Result<Shared<Writing>, Explanation> {
        let key = &queue.key;
        let busy = || {
            let cause = format_args!(
                "the update of key {key:?} did not get its turn within {:?}",
                self.timeout
            );
            Explanation::new(codes::KEY_BUSY, cause)
        };
        loop {
            let mut turn = timeout_at(deadline, queue.turn.lock())
                .await
                .map_err(|_| busy())?;
            if let Some((batch, write)) = &mut turn.open
                && let Some(write) = write.upgrade()
            {
                if batch.guards == options.guards {
                    batch.add(key, options, deadline, decide)?;
                    return Ok(write);
                }
                drop(turn);
                // The result belongs to the updates with those other guards.
                drop(timeout_at(deadline, write).await.map_err(|_| busy())?);
                continue;
            }
            let now = Instant::now();
            let start = turn.paused_until.map_or(now, |until| until.max(now));
            if start + turn.attempt_time >= deadline {
                return Err(busy());
            }
            if start > now {
                sleep_until(start).await;
            }
            let mut batch = match self.open_batch(key, options, deadline).await {
                // The conflicts have left too little time for the read.
                Err(error) if turn.conflicts > 0 && error.class == ErrorClass::Unavailable => {
                    return Err(busy());
                }
                opened => opened?,
            };
            batch.add(key, options, deadline, decide)?;
            // The write waits for a turn of its own, behind the updates that are waiting now.
            let write = self.clone().write_batch(Arc::clone(queue)).boxed().shared();
            turn.open = write.downgrade().map(|write| (batch, write));
            return Ok(write);
        }
    }

    async fn open_batch(
        &self,
        key: &str,
        options: &WriteOptions,
        deadline: Instant,
    ) -> Result<Batch, Explanation> {
        let kv = self.until(deadline);
        let read = kv.get(key, Consistency::Linearizable).await;
        let entry = read.map_err(|error| error.explain().with_outcome(false))?;
        // Only a key that expires needs the feature level of `Lifetime::Keep`.
        let lifetime = match entry.as_ref().and_then(|entry| entry.lease) {
            Some(_) => Lifetime::Keep,
            None => Lifetime::Unlimited,
        };
        Ok(Batch {
            revision: entry.as_ref().map_or(0, |entry| entry.mod_revision),
            guards: options.guards.clone(),
            value: entry.map(|entry| entry.value),
            lifetime,
            is_changed: false,
            updates: 0,
            deadline,
        })
    }

    async fn write_batch(self, queue: Arc<Queue>) -> Result<bool, Explanation> {
        let mut turn = queue.turn.lock().await;
        let Some((batch, _)) = turn.open.take() else {
            return Ok(false);
        };
        // An update that has joined after the read needs proof that the value was still current.
        if !batch.is_changed && batch.guards.is_empty() && batch.updates == 1 {
            return Ok(true);
        }
        let began = Instant::now();
        let deadline = batch.deadline - WRITE_MARGIN;
        let committed = self.until(deadline).txn(batch.txn(&queue.key)).await;
        let committed = committed.map_err(|error| error.explain())?;
        if committed.succeeded {
            *turn = Turn::default();
            return Ok(true);
        }
        if !batch.guards.is_empty() {
            let kv = self.until(deadline);
            let checked = kv.write_guarded(&queue.key, &batch.guards, None).await;
            checked.map_err(|error| error.with_outcome(false))?;
        }
        turn.conflicts = turn.conflicts.saturating_add(1);
        let pause = self.pause(turn.conflicts, began.elapsed(), committed.revision);
        // A read and a write, with as much again in reserve.
        turn.attempt_time = (4 * began.elapsed()).min(LONGEST_PAUSE);
        turn.paused_until = Some(Instant::now() + pause);
        Ok(false)
    }

    /// Random pause after a conflict. The id of a session and the time tell the processes apart.
    fn pause(&self, conflicts: u32, write_time: Duration, revision: u64) -> Duration {
        let session = self
            .guards
            .shared
            .writers
            .of(&self.backend)
            .sessions
            .open_session();
        let age = u64::from(self.guards.shared.created.elapsed().subsec_nanos());
        let mut random = SplitMix64::new(session.map_or(age, |session| session.0), revision);
        let first = write_time.max(Duration::from_millis(1));
        random.up_to(
            first
                .saturating_mul(2_u32.saturating_pow(conflicts))
                .min(LONGEST_PAUSE),
        )
    }

    fn until(&self, deadline: Instant) -> Self {
        self.clone()
            .with_timeout(deadline.saturating_duration_since(Instant::now()))
    }
}
