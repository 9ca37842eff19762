//! [`Queue`] of the contenders for a lock or an election, and [`Contender`], one place in it.
//!
//! Each contender creates a key under the prefix of the queue, with a lease of its own. The key with the lowest
//! creation revision is first and holds the lock. This is the recipe of etcd's package `concurrency`. [`Turn`] decides
//! whether a later contender holds beside it, and which keys a waiting one watches.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use rivven_kv::{
    KeyRange, KvCompare, KvEntry, KvOp, KvOpResult, KvTxn, LeaseId, Lifetime,
    internal::{HolderLimit, Predecessor, Turn},
};
use rivven_raft_client::Consistency;
use rivven_transport::{Outcome, TaskGroup, random_bytes};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    Kv,
    guards::Awaited,
    held::{Held, Holder},
    lock_error::{LockError, LockLost},
    queue_keys::{QueueKeys, QueueKind, RETRY_DELAY},
};
use crate::{ReadError, WriteError};

/// Default time to live of a contender's lease.
const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// Receives the result of the release.
type ReleaseReply = oneshot::Sender<Result<(), WriteError>>;

/// Queue of the contenders for one name.
#[derive(Clone, Debug)]
pub(super) struct Queue {
    pub(super) kv: Kv,
    kind: QueueKind,
    name: String,
    pub(super) ttl: Duration,
    /// Limit of the contenders that join through this handle; `None` if the program has asked for 0 holders.
    pub(super) limit: Option<HolderLimit>,
}

impl Queue {
    pub(super) fn new(kv: &Kv, kind: QueueKind, name: String) -> Self {
        let mut kv = kv.clone();
        // The id belongs to a single write of the caller.
        kv.id = None;
        Self {
            kv,
            kind,
            name,
            ttl: DEFAULT_TTL,
            limit: Some(HolderLimit::EXCLUSIVE),
        }
    }

    /// Keys of the contenders. Fails if the name is invalid.
    pub(super) fn keys(&self) -> Result<QueueKeys, LockError> {
        QueueKeys::new(self.kind, &self.name)
    }

    fn limit(&self) -> Result<HolderLimit, LockError> {
        self.limit.ok_or(LockError::InvalidCount)
    }

    /// Joins the queue, and waits until the contender holds.
    pub(super) async fn acquire(&self, value: Bytes) -> Result<Contender, LockError> {
        let is_waiting = Arc::new(AtomicBool::new(true));
        let contender = self.enter(value, Arc::clone(&is_waiting)).await?;
        if !contender.joined_first {
            tokio::select! {
                () = contender.wait_for_turn() => {}
                () = contender.lost() => {}
            }
        }
        // A shutdown clears the flag when it gives up the place.
        if !is_waiting.swap(false, Ordering::AcqRel) {
            contender.lost().await;
        }
        contender.check()?;
        Ok(contender)
    }

    /// Joins the queue only if the contender holds at once. Writes nothing if the queue has no room.
    pub(super) async fn try_acquire(&self, value: Bytes) -> Result<Option<Contender>, LockError> {
        let limit = self.limit()?;
        let keys = self.keys()?;
        let end = keys
            .predecessor(&self.kv, u64::MAX, Consistency::Linearizable)
            .await?;
        if !matches!(end.turn, Turn::Hold { .. }) || !limit.has_room(end.ahead) {
            return Ok(None);
        }
        let contender = self.enter(value, Arc::default()).await?;
        if contender.joined_first || contender.holds_now().await? {
            return Ok(Some(contender));
        }
        // Another contender was faster. The next call must not find the key of this one.
        contender.release().await?;
        Ok(None)
    }

    /// Joins the end of the queue. While `is_waiting` is set, no protected work can be running.
    async fn enter(&self, value: Bytes, is_waiting: Arc<AtomicBool>) -> Result<Contender, LockError> {
        let keys = self.keys()?;
        let id = u128::from_be_bytes(random_bytes()?);
        let key = keys.key_with_limit(id, self.limit()?);
        let place = Place {
            kv: self.kv.clone(),
            name: self.name.clone(),
            is_waiting,
            key: key.clone(),
            range: keys.range(),
            ttl: self.ttl,
        };
        let (joined, joining) = oneshot::channel();
        let (release, released) = oneshot::channel();
        // If the caller leaves while the key is being created, the task still waits for the result and then deletes the
        // key. Tasks end with their runtime only.
        TaskGroup::current().spawn(place.keep(value.clone(), joined, released, self.kv.guards.register()));
        let joined = joining.await.unwrap_or_else(|_| Err(runtime_ended()))?;
        Ok(Contender {
            kv: self.kv.clone(),
            keys,
            key,
            value,
            token: joined.token,
            joined_first: joined.first,
            held: joined.held,
            release,
        })
    }
}

fn runtime_ended() -> WriteError {
    let cause = "the tokio runtime of the lock has ended".into();
    WriteError::Unknown { cause }
}

/// One place in a queue. Dropping it deletes its key in the background.
#[derive(Debug)]
pub(super) struct Contender {
    kv: Kv,
    keys: QueueKeys,
    key: String,
    /// Value with which the key was created.
    value: Bytes,
    /// Creation revision of the key.
    pub(super) token: u64,
    /// Whether the queue was empty.
    joined_first: bool,
    held: Held,
    /// Dropping it releases the place as well.
    release: oneshot::Sender<ReleaseReply>,
}

impl Contender {
    pub(super) fn time_left(&self) -> Duration {
        self.held.time_left()
    }

    /// Fails once the lease may have ended, and always from then on.
    pub(super) fn check(&self) -> Result<(), LockLost> {
        self.held.check()
    }

    /// Condition that the key of this contender exists. No other contender ever has that key.
    pub(super) fn is_in_queue(&self) -> KvCompare {
        KvCompare::exists(&self.key)
    }

    /// Waits until [`Self::check`] fails.
    pub(super) async fn lost(&self) {
        self.held.lost().await;
    }

    /// Replaces the value of the key.
    pub(super) async fn publish(&self, value: Bytes) -> Result<(), LockError> {
        let kv = self.kv.clone().applying_once();
        match QueueKeys::rewrite(&kv, &self.key, self.token, value, Lifetime::Keep).await? {
            true => Ok(()),
            false => Err(LockLost.into()),
        }
    }

    /// Deletes the key, and waits until this is confirmed.
    pub(super) async fn release(self) -> Result<(), WriteError> {
        let (reply, released) = oneshot::channel();
        // Without the task, `released` fails.
        let _ = self.release.send(reply);
        released.await.unwrap_or_else(|_| Err(runtime_ended()))
    }

    async fn holds_now(&self) -> Result<bool, ReadError> {
        let found = self.position(self.token).await?;
        match found.turn {
            Turn::Hold { must_signal } if found.is_present => {
                self.begin_to_hold(must_signal);
                Ok(true)
            }
            Turn::Hold { .. } | Turn::AfterRelease(_) | Turn::AfterWaiter { .. } | Turn::AfterAny => {
                Ok(false)
            }
        }
    }

    async fn wait_for_turn(&self) {
        let mut seen = self.token;
        loop {
            // If the key is gone, the next renewal notices that too.
            let Some(found) = self.position(seen).await.ok().filter(|found| found.is_present) else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            if let Turn::Hold { must_signal } = found.turn {
                return self.begin_to_hold(must_signal);
            }
            let woken = self.keys.wait_for_change(&self.kv, &found, self.token).await;
            // A counted contender must read whether another one waits for its signal.
            if woken.is_first && HolderLimit::of_key(&self.key) == HolderLimit::EXCLUSIVE {
                return;
            }
            seen = woken.revision;
        }
    }

    /// Writes the key in the background if a later contender waits for that signal. After a failure, that contender
    /// reads the queue by itself.
    fn begin_to_hold(&self, must_signal: bool) {
        if !must_signal {
            return;
        }
        // Only locks are counted, and their values never change.
        let value = self.value.clone();
        let key = self.key.clone();
        let token = self.token;
        let kv = self.kv.clone();
        TaskGroup::current().spawn(async move {
            let _ = QueueKeys::rewrite(&kv, &key, token, value, Lifetime::Keep).await;
        });
    }

    /// Position in the queue, at revision `seen` or later.
    async fn position(&self, seen: u64) -> Result<Predecessor, ReadError> {
        let predecessor = |consistency| self.keys.predecessor(&self.kv, self.token, consistency);
        // A node has applied what its watches deliver, so the read usually needs no quorum.
        let found = predecessor(Consistency::Stale).await?;
        if found.revision >= seen {
            return Ok(found);
        }
        predecessor(Consistency::Linearizable).await
    }
}

/// Result of joining a queue.
struct Joined {
    token: u64,
    first: bool,
    held: Held,
}

/// Key of a contender, as its task sees it.
struct Place {
    kv: Kv,
    name: String,
    is_waiting: Arc<AtomicBool>,
    key: String,
    range: KeyRange,
    ttl: Duration,
}

impl Place {
    /// Creates the key, renews its lease until the contender releases it, and deletes it.
    async fn keep(
        self,
        value: Bytes,
        joined: oneshot::Sender<Result<Joined, WriteError>>,
        mut released: oneshot::Receiver<ReleaseReply>,
        mut awaited: Awaited,
    ) {
        let asked = Instant::now();
        let (entry, lease, first) = match self.create(value).await {
            Ok(created) => created,
            Err(error) => {
                let may_exist = error.outcome() == Outcome::Unknown;
                let _ = joined.send(Err(error));
                if may_exist {
                    let _ = self.delete().await;
                }
                return;
            }
        };
        let holder = Holder::new(asked, self.ttl);
        let _ = joined.send(Ok(Joined {
            token: entry.create_revision,
            first,
            held: holder.held(),
        }));
        let given_up = async {
            tokio::select! {
                biased;
                reply = &mut released => reply,
                // The key of a lost lock stays until the holder has stopped, or until the lease ends.
                _ = self.kv.renew_for(&holder, (lease, self.ttl), asked) => released.await,
            }
        };
        let is_held = || !self.is_waiting.swap(false, Ordering::AcqRel);
        let reply = awaited.unless_held(given_up, &self.name, is_held).await;
        holder.end();
        let deleted = self.delete().await;
        if let Some(Ok(reply)) = reply {
            let _ = reply.send(deleted);
        }
    }

    /// Creates the key. Returns its entry and lease, and whether it is the only one of the queue.
    async fn create(&self, value: Bytes) -> Result<(KvEntry, LeaseId, bool), WriteError> {
        let put = KvOp::Put {
            key: self.key.clone(),
            value,
            lifetime: Lifetime::Ttl(u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX)),
        };
        let others = KvOp::Range {
            range: self.range.clone(),
            limit: 2,
        };
        // The second branch runs if the write is repeated after an unknown outcome.
        let txn = KvTxn::new()
            .when(KvCompare::absent(&self.key))
            .then(put)
            .then(KvOp::get(&self.key))
            .then(others.clone())
            .otherwise(KvOp::get(&self.key))
            .otherwise(others);
        let committed = repeat_unknown(self.kv.timeout, || self.kv.txn(txn.clone())).await?;
        if let [
            ..,
            KvOpResult::Range { entries: own, .. },
            KvOpResult::Range { entries, more },
        ] = &committed.results[..]
            && let [(_, entry)] = &own[..]
            && let Some(lease) = entry.lease
        {
            return Ok((entry.clone(), lease, entries.len() == 1 && !more));
        }
        Err(WriteError::unexpected(&committed))
    }

    async fn delete(&self) -> Result<(), WriteError> {
        let deleted = repeat_unknown(self.kv.timeout, || self.kv.delete(&self.key));
        deleted.await.map(drop)
    }
}

/// Repeats an idempotent write while its outcome is unknown, for example because the leader failed.
pub(super) async fn repeat_unknown<T, W: Future<Output = Result<T, WriteError>>>(
    within: Duration,
    write: impl Fn() -> W,
) -> Result<T, WriteError> {
    let deadline = Instant::now() + within;
    loop {
        match write().await {
            Err(error) if error.outcome() == Outcome::Unknown && Instant::now() < deadline => {
                sleep(RETRY_DELAY).await;
            }
            settled => return settled,
        }
    }
}
