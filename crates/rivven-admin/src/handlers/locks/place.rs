//! [`Place`]: a caller's place in a queue, during one request.
//!
//! A caller may repeat a request at another node while the first one still runs. The first one must not leave the queue
//! after the second has answered that the caller holds. So a request leaves only if nothing that could make it a holder
//! has happened since its last read:
//!
//! - An exclusive contender leaves only while a contender before it exists.
//! - The turn of any other contender can depend on many keys. So it writes its own key before it answers that it holds,
//!   and leaves only if that key is unchanged. The write is also the signal to later waiters.

use std::future::pending;

use bytes::Bytes;
use rivven_cluster::{
    Consistency, Kv, KvEntry, KvTxn, WriteError,
    keys::{CompareTarget, Comparison, KeyRange, KvCompare, KvOp, KvOpResult, LeaseId, Lifetime},
    transport::FairPermit,
};
use rivven_cluster_client::kv::{HolderLimit, Predecessor, QueueKeys, Turn};
use rivven_types::codes;
use tokio::time::{Instant, sleep_until};

use crate::error::ApiError;

/// Place of a caller in a queue.
pub(super) struct Place {
    pub(super) kv: Kv,
    pub(super) queue: QueueKeys,
    pub(super) key: String,
    pub(super) lease: LeaseId,
    pub(super) limit: HolderLimit,
    /// Permit of a request that waits. The wait ends early if another caller takes it.
    pub(super) permit: Option<FairPermit>,
    pub(super) deadline: Instant,
    /// Whether the key stays in the queue after the deadline.
    pub(super) stays: bool,
}

/// Key of a place, once it exists.
struct Joined {
    /// Creation revision.
    token: u64,
    value: Bytes,
    /// Whether the key was created in an empty queue.
    is_first: bool,
}

/// Result of waiting.
enum WaitOutcome {
    Holding,
    /// The contender stays behind another one.
    Waiting,
    /// The contender has left the queue without holding.
    Left,
    /// The key was deleted.
    Lost,
}

impl Place {
    /// Joins the queue and waits. Returns the fencing token, or `None` if the caller stays and still waits.
    pub(super) async fn take(&self, value: Bytes) -> Result<Option<u64>, ApiError> {
        let joined = self.join(value).await?;
        if joined.is_first && self.limit == HolderLimit::EXCLUSIVE {
            return Ok(Some(joined.token));
        }
        match self.wait(&joined).await.map_err(may_be_queued)? {
            WaitOutcome::Holding => Ok(Some(joined.token)),
            WaitOutcome::Waiting => Ok(None),
            WaitOutcome::Left => Err(held()),
            WaitOutcome::Lost => Err(lost()),
        }
    }

    /// Creates the key unless an earlier request has. A `value` that is not empty replaces the earlier one.
    async fn join(&self, value: Bytes) -> Result<Joined, ApiError> {
        let of_lease = KvOp::Range {
            range: self.queue.range_of(self.lease.0.into()),
            limit: 1,
        };
        let put = KvOp::Put {
            key: self.key.clone(),
            value: value.clone(),
            lifetime: Lifetime::Lease(self.lease),
        };
        let of_others = KvOp::Range {
            range: KeyRange::prefix(self.queue.prefix()),
            limit: 1,
        };
        let txn = KvTxn::new()
            .when(KvCompare::absent(&self.key))
            .then(of_lease)
            .then(of_others)
            .then(put)
            .otherwise(KvOp::get(&self.key));
        let done = self.kv.txn(txn).await?;
        let Some(earlier) = first_entry(&done.results) else {
            let is_first = matches!(
                done.results.get(1),
                Some(KvOpResult::Range { entries, more: false }) if entries.is_empty()
            );
            let token = done.revision;
            return Ok(Joined {
                token,
                value,
                is_first,
            });
        };
        if done.succeeded {
            // The caller could wait for itself for ever.
            let left = self.kv.delete(&self.key).await;
            return Err(left.map_or_else(|error| may_be_queued(error.into()), |_| other_limit()));
        }
        let token = earlier.create_revision;
        let is_first = false;
        if value.is_empty() || value == earlier.value {
            let value = earlier.value.clone();
            return Ok(Joined {
                token,
                value,
                is_first,
            });
        }
        let joined = Joined {
            token,
            value,
            is_first,
        };
        match self.rewrite(&joined).await? {
            true => Ok(joined),
            false => Err(lost()),
        }
    }

    /// Waits until the contender holds, or until the deadline.
    async fn wait(&self, joined: &Joined) -> Result<WaitOutcome, ApiError> {
        let token = joined.token;
        let mut may_wait = self.permit.is_some();
        loop {
            let found = self
                .queue
                .predecessor(&self.kv, token, Consistency::Linearizable)
                .await?;
            if !found.is_present {
                return Ok(WaitOutcome::Lost);
            }
            if matches!(found.turn, Turn::Hold { .. }) {
                let holds = self.limit == HolderLimit::EXCLUSIVE || self.rewrite(joined).await?;
                return Ok(if holds {
                    WaitOutcome::Holding
                } else {
                    WaitOutcome::Lost
                });
            }
            if may_wait {
                may_wait = tokio::select! {
                    biased;
                    () = self.time_is_up() => false,
                    woken = self.queue.wait_for_change(&self.kv, &found, token) => {
                        if woken.is_first && self.limit == HolderLimit::EXCLUSIVE {
                            return Ok(WaitOutcome::Holding);
                        }
                        true
                    }
                };
            } else if self.stays {
                return Ok(WaitOutcome::Waiting);
            } else if self.leave(&found, token).await? {
                return Ok(WaitOutcome::Left);
            }
        }
    }

    async fn time_is_up(&self) {
        let revoked = async {
            match &self.permit {
                Some(permit) => permit.revoked().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = sleep_until(self.deadline) => {}
            () = revoked => {}
        }
    }

    /// Writes the key again. Returns `false` if it is gone.
    async fn rewrite(&self, joined: &Joined) -> Result<bool, WriteError> {
        let lifetime = Lifetime::Lease(self.lease);
        QueueKeys::rewrite(&self.kv, &self.key, joined.token, joined.value.clone(), lifetime).await
    }

    /// Deletes the key, unless the caller may have been told since the read `found` that it holds.
    async fn leave(&self, found: &Predecessor, token: u64) -> Result<bool, WriteError> {
        let unchanged = CompareTarget::ModRevision(Comparison::Less, found.revision + 1);
        let mut txn = KvTxn::new().when(KvCompare::new(&self.key, unchanged));
        if let Turn::AfterRelease(before) = &found.turn {
            let created =
                |how, revision| KvCompare::new(before, CompareTarget::CreateRevision(how, revision));
            // An absent key has the creation revision 0, and one that was created again is behind this one.
            txn = txn
                .when(created(Comparison::Greater, 0))
                .when(created(Comparison::Less, token));
        }
        Ok(self.kv.txn(txn.then(KvOp::delete(&self.key))).await?.succeeded)
    }
}

/// Entry that the first operation of a transaction has read.
fn first_entry(results: &[KvOpResult]) -> Option<&KvEntry> {
    match results.first()? {
        KvOpResult::Range { entries, .. } => entries.first().map(|(_, entry)| entry),
        _ => None,
    }
}

/// Failure after the key was created, which a status that means "not done" would hide.
fn may_be_queued(error: ApiError) -> ApiError {
    ApiError::new(
        codes::UNKNOWN_OUTCOME,
        format!("the caller has joined the queue, but {}", error.explanation.cause),
        "repeat the request with the same lease on any node, or revoke the lease",
    )
}

fn other_limit() -> ApiError {
    ApiError::new(
        codes::BAD_PARAMETER,
        "this lease already holds the lock or waits for it, with another `shared` or `count`",
        "repeat the parameters of the first request, or release the lock first",
    )
}

fn held() -> ApiError {
    ApiError::new(
        codes::LOCK_HELD,
        "another contender holds the lock, and the caller has left the queue",
        "wait with ?wait_ms=, and keep the place between requests with ?stay=true",
    )
}

fn lost() -> ApiError {
    ApiError::new(
        codes::LOCK_LOST,
        "the caller has lost its place in the queue: its lease has ended, or its key was deleted",
        "ask again with a new lease, and renew it while you wait",
    )
}
