//! [`Lock`]: exclusive, shared and counted locks between programs, with fencing tokens.

use std::time::Duration;

use bytes::Bytes;
use rivven_kv::{KvCompare, internal::HolderLimit};

use super::{
    Kv,
    contender::{Contender, Queue},
    lock_error::{LockError, LockLost},
    queue_keys::QueueKind,
    queue_listing::LockContender,
};
use crate::WriteError;

/// Lock that one contender in the cluster holds at a time, unless it is [shared](Self::shared) or
/// [counted](Self::counted). From `Cluster::lock`, [`Client::lock`](crate::Client::lock) and [`Kv::lock`].
///
/// Contenders get the lock in the order in which they asked for it, wherever they run. Each has a key
/// `rivven/locks/NAME@ID`, which expires if its program dies or is cut off. An `@` in the name is `%40` in the key.
///
/// A holder can be suspended between a [check](LockGuard::check) and the action that follows, and other clocks say
/// nothing about that. So send the [token](LockGuard::token) with each request to the protected resource, which must
/// refuse tokens lower than the highest one that it has seen.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use std::time::Duration;
/// # use rivven_cluster::{Cluster, ClusterConfig};
/// # let dir = tempfile::tempdir()?;
/// # let cluster = Cluster::start(ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0)).await?;
/// # cluster.wait_ready(Duration::from_secs(10)).await?;
/// let lock = cluster.lock("reports/daily");
/// let guard = lock.lock().await?;
/// assert!(lock.try_lock().await?.is_none(), "it is held");
/// for page in 1..=3 {
///     guard.check()?; // stop if the lock was lost
///     println!("write page {page} with token {}", guard.token());
/// }
/// guard.unlock().await?;
/// # cluster.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Lock {
    queue: Queue,
    value: Bytes,
}

impl Kv {
    /// The lock `name`: 1 to 200 ASCII letters, digits and characters
    /// of `.-_:/`. Other names fail when the lock is acquired.
    #[must_use]
    pub fn lock(&self, name: impl Into<String>) -> Lock {
        Lock {
            queue: Queue::new(self, QueueKind::Lock, name.into()),
            value: Bytes::new(),
        }
    }
}

impl Lock {
    /// Sets the time to live: how long the lock stays held after its holder died or was cut off. 1 s to 30 days;
    /// default 10 s.
    ///
    /// Holders and waiting contenders write a renewal to the log three times per time to live. With a short one, a slow
    /// disk or an election of a Raft leader costs the lock.
    #[must_use]
    pub const fn with_ttl(mut self, ttl: Duration) -> Self {
        self.queue.ttl = ttl;
        self
    }

    /// Sets the value that others see among the [contenders](Self::contenders), such as the name of this host. Keep it
    /// short: those of all contenders are read together. The default is empty.
    #[must_use]
    pub fn with_value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = value.into();
        self
    }

    /// Holds the lock beside any number of other shared holders, but never beside an exclusive one.
    ///
    /// A shared contender waits behind every exclusive one that came before it, so readers starve no writer. So a
    /// holder must not wait for the same lock again.
    #[must_use]
    pub const fn shared(mut self) -> Self {
        self.queue.limit = Some(HolderLimit::SHARED);
        self
    }

    /// Holds the lock as one of at most `holders`: a semaphore. 1 is exclusive, and 0 fails when the lock is acquired.
    ///
    /// Contenders may name different counts, for example during a deploy. The lock never has more holders than any of
    /// them allows.
    #[must_use]
    pub const fn counted(mut self, holders: u32) -> Self {
        self.queue.limit = HolderLimit::new(holders);
        self
    }

    /// Waits for the lock without a time limit.
    ///
    /// Cancel safety: a dropped future gives up its place among the waiting contenders.
    ///
    /// # Errors
    /// [`LockError`].
    pub async fn lock(&self) -> Result<LockGuard, LockError> {
        Ok(LockGuard(self.queue.acquire(self.value.clone()).await?))
    }

    /// Acquires the lock if that needs no wait, and returns `None` otherwise. Writes nothing while the lock has no room.
    ///
    /// # Errors
    /// [`LockError`].
    pub async fn try_lock(&self) -> Result<Option<LockGuard>, LockError> {
        Ok(self.queue.try_acquire(self.value.clone()).await?.map(LockGuard))
    }

    /// Same as [`Self::lock`], but returns `None` if the lock is not acquired within `limit`.
    ///
    /// # Errors
    /// [`LockError`].
    pub async fn try_lock_for(&self, limit: Duration) -> Result<Option<LockGuard>, LockError> {
        match tokio::time::timeout(limit, self.lock()).await {
            Ok(locked) => locked.map(Some),
            Err(_) => Ok(None),
        }
    }

    /// The holders, and then the waiting contenders in their order. Linearizable.
    ///
    /// # Errors
    /// [`LockError::InvalidName`] and [`LockError::Read`].
    pub async fn contenders(&self) -> Result<Vec<LockContender>, LockError> {
        Ok(self.queue.keys()?.contenders(&self.queue.kv).await?)
    }
}

/// Lock held by this program. Renewed in the background by a task on the runtime that acquired it.
///
/// Dropping the guard releases the lock in the background, while that runtime runs; a `shutdown` that follows waits
/// for that. If this fails, the lock is released when its time to live ends.
/// The `Cluster` or [`Client`](crate::Client) must live as long as the
/// guard, or the lock is lost.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard(Contender);

impl LockGuard {
    /// Fencing token: higher than that of every earlier holder, also after a restore from a backup.
    ///
    /// Holders that share the lock have different tokens, in the order of their arrival.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.0.token
    }

    /// Whether the lock is certainly still held. Needs no message.
    ///
    /// Succeeds for nine tenths of the time to live after the last confirmed renewal was sent, so it fails before
    /// another contender can hold the lock. After a failure it always fails. Two exceptions, in which only the token
    /// protects: the whole machine was suspended, because its clock then stands still; or someone deleted the key of
    /// the lock.
    ///
    /// # Errors
    /// The lock was lost.
    pub fn check(&self) -> Result<(), LockLost> {
        self.0.check()
    }

    /// Time for which [`Self::check`] succeeds if no further renewal is confirmed.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        self.0.time_left()
    }

    /// Condition that is true as long as this guard holds the lock. Put it into a [`KvTxn`](crate::KvTxn), so that the
    /// transaction writes nothing once another contender may have taken its place.
    #[must_use]
    pub fn is_held(&self) -> KvCompare {
        self.0.is_in_queue()
    }

    /// Waits until [`Self::check`] fails. Use it in `select!` to cancel the protected work.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// Releases the lock. The next contender gets it at once.
    ///
    /// Cancel safety: the lock is released even if the future is dropped.
    ///
    /// # Errors
    /// The release was not confirmed. The lock is free after its time to live at the latest.
    pub async fn unlock(self) -> Result<(), WriteError> {
        self.0.release().await
    }
}
