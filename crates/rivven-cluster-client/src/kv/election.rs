//! [`Election`]: one leader among the programs that campaign, with a value that all can read.

use std::{
    collections::BTreeMap,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::Stream;
use rivven_kv::{KvCompare, KvEntry, Lifetime};
use rivven_raft_client::{KvUpdate, KvWatchError, WatchFrom};

use super::{
    Kv, KvWatch,
    contender::{Contender, Queue},
    lock_error::{LockError, LockLost},
    queue_keys::{QueueKeys, QueueKind},
    queue_listing::LockContender,
};
use crate::WriteError;

/// Election of one leader among programs: a [`Lock`](crate::Lock) whose holder publishes a value, such as its address.
/// From `Cluster::election`, [`Client::election`](crate::Client::election) and
/// [`Kv::election`].
///
/// Candidates lead in the order in which they began to campaign. Each has a key `rivven/elections/NAME@ID`. Fencing
/// tokens are as necessary as for a [`Lock`](crate::Lock).
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use std::time::Duration;
/// # use rivven_cluster::{Cluster, ClusterConfig};
/// # let dir = tempfile::tempdir()?;
/// # let cluster = Cluster::start(ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0)).await?;
/// # cluster.wait_ready(Duration::from_secs(10)).await?;
/// let election = cluster.election("scheduler");
/// let mut leaders = election.watch()?;
/// assert_eq!(leaders.next().await?, None);
///
/// let guard = election.campaign("10.0.0.7:8080").await?; // waits until this program leads
/// let leader = leaders.next().await?.ok_or("no leader")?;
/// assert_eq!((&leader.value[..], leader.token), (&b"10.0.0.7:8080"[..], guard.token()));
///
/// guard.resign().await?;
/// assert_eq!(election.leader().await?, None);
/// # cluster.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Election(Queue);

/// Leader of an [`Election`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElectionLeader {
    /// Value that the leader published.
    pub value: Bytes,
    /// Fencing token of the leader.
    pub token: u64,
    /// Revision at which the value was published.
    pub revision: u64,
}

impl Kv {
    /// The election `name`, which has the form of the name of a [lock](Self::lock). Locks and elections with the same
    /// name are independent.
    #[must_use]
    pub fn election(&self, name: impl Into<String>) -> Election {
        Election(Queue::new(self, QueueKind::Election, name.into()))
    }
}

impl Election {
    /// Sets the time to live, as [`Lock::with_ttl`](crate::Lock::with_ttl). Default 10 s.
    #[must_use]
    pub const fn with_ttl(mut self, ttl: Duration) -> Self {
        self.0.ttl = ttl;
        self
    }

    /// Waits until this program leads, and publishes `value`. Keep the value short: those of all candidates are read
    /// together.
    ///
    /// Cancel safety: a dropped future ends the candidacy.
    ///
    /// # Errors
    /// [`LockError`].
    pub async fn campaign(&self, value: impl Into<Bytes>) -> Result<ElectionGuard, LockError> {
        Ok(ElectionGuard(self.0.acquire(value.into()).await?))
    }

    /// Current leader. Linearizable.
    ///
    /// # Errors
    /// [`LockError::InvalidName`] and [`LockError::Read`].
    pub async fn leader(&self) -> Result<Option<ElectionLeader>, LockError> {
        Ok(self.0.keys()?.first(&self.0.kv).await?.map(leader))
    }

    /// The leader, and then the waiting candidates in their order. Linearizable.
    ///
    /// # Errors
    /// [`LockError::InvalidName`] and [`LockError::Read`].
    pub async fn candidates(&self) -> Result<Vec<LockContender>, LockError> {
        Ok(self.0.keys()?.contenders(&self.0.kv).await?)
    }

    /// Like [`ElectionGuard::publish`], for a process that has only the `token` of the leader. Returns `false`, and changes
    /// nothing, if no candidate with that token leads.
    ///
    /// # Errors
    /// [`LockError`].
    pub async fn publish(&self, token: u64, value: impl Into<Bytes>) -> Result<bool, LockError> {
        let value = value.into();
        let candidates = self.candidates().await?;
        let Some(leader) = candidates.first().filter(|first| first.token == token) else {
            return Ok(false);
        };
        let kv = self.0.kv.clone().applying_once();
        Ok(QueueKeys::rewrite(&kv, &leader.key, token, value, Lifetime::Keep).await?)
    }

    /// Watches the leader.
    ///
    /// # Errors
    /// [`LockError::InvalidName`] and [`LockError::Read`].
    pub fn watch(&self) -> Result<ElectionWatch, LockError> {
        let range = self.0.keys()?.range();
        Ok(ElectionWatch {
            watch: self.0.kv.watch(range, WatchFrom::Current)?,
            election: self.clone(),
            candidates: BTreeMap::new(),
            delivered: None,
        })
    }
}

fn leader(entry: KvEntry) -> ElectionLeader {
    ElectionLeader {
        value: entry.value,
        token: entry.create_revision,
        revision: entry.mod_revision,
    }
}

/// Leadership of this program, won in an [`Election`]. Behaves like a [`LockGuard`](crate::LockGuard): renewed in the
/// background, and given up when dropped.
#[derive(Debug)]
#[must_use = "dropping the guard gives up the leadership"]
pub struct ElectionGuard(Contender);

impl ElectionGuard {
    /// Fencing token: higher than that of every earlier leader.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.0.token
    }

    /// Whether this program certainly still leads, as [`LockGuard::check`](crate::LockGuard::check).
    ///
    /// # Errors
    /// The leadership was lost.
    pub fn check(&self) -> Result<(), LockLost> {
        self.0.check()
    }

    /// Time for which [`Self::check`] succeeds if no further renewal is confirmed.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        self.0.time_left()
    }

    /// Condition that is true as long as this program leads, as [`LockGuard::is_held`](crate::LockGuard::is_held).
    #[must_use]
    pub fn is_held(&self) -> KvCompare {
        self.0.is_in_queue()
    }

    /// Waits until [`Self::check`] fails.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// Replaces the published value. The leadership and its token stay. Needs feature level 10.
    ///
    /// Cancel safety: the value may still be replaced after the future is dropped.
    ///
    /// # Errors
    /// [`LockError::Lost`] if the leadership has ended, and [`LockError::Write`].
    pub async fn publish(&self, value: impl Into<Bytes>) -> Result<(), LockError> {
        self.0.publish(value.into()).await
    }

    /// Gives up the leadership. The next candidate leads at once.
    ///
    /// Cancel safety: the leadership is given up even if the future is dropped.
    ///
    /// # Errors
    /// The resignation was not confirmed. The leadership ends after its time to live at the latest.
    pub async fn resign(self) -> Result<(), WriteError> {
        self.0.release().await
    }
}

/// Watch of the leader of an [`Election`]. From [`Election::watch`].
///
/// As a `Stream`, it yields the results of [`Self::next`], and ends after an error other than [`KvWatchError::Lost`].
#[derive(Debug)]
pub struct ElectionWatch {
    watch: KvWatch,
    election: Election,
    /// All candidates by token. The first one leads.
    candidates: BTreeMap<u64, ElectionLeader>,
    /// Token and revision of the leader that was delivered last; `None` before the first one.
    delivered: Option<Option<(u64, u64)>>,
}

impl ElectionWatch {
    /// Estimate of the memory that the watch keeps alive, in bytes. It holds the values of all candidates.
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        let entry_bytes = 2 * size_of::<(u64, ElectionLeader)>();
        self.candidates
            .values()
            .map(|candidate| candidate.value.len() + entry_bytes)
            .sum()
    }

    /// Returns the current leader at the first call, and later waits for another leader or a new value. `None` means that
    /// nobody leads. Leaders and values that were replaced before the call are left out.
    ///
    /// Cancel safety: a dropped future loses no change.
    ///
    /// # Errors
    /// After [`KvWatchError::Lost`] the next call resumes the watch. Other errors end it.
    pub async fn next(&mut self) -> Result<Option<ElectionLeader>, KvWatchError> {
        loop {
            let update = self.watch.next().await;
            if self.absorb(update)? {
                return Ok(self.leader());
            }
        }
    }

    /// Applies an update to the candidates. Returns whether there is another leader or value to deliver.
    fn absorb(&mut self, update: Result<KvUpdate, KvWatchError>) -> Result<bool, KvWatchError> {
        let is_complete = match update {
            Ok(KvUpdate::Snapshot { entries, last, .. }) => {
                let entries = entries.into_iter();
                let candidates = entries.map(|(_, entry)| (entry.create_revision, leader(entry)));
                self.candidates.extend(candidates);
                last
            }
            Ok(KvUpdate::Changes { events }) => {
                for event in events {
                    if let Some(previous) = event.previous {
                        self.candidates.remove(&previous.create_revision);
                    }
                    if let Some(entry) = event.entry {
                        self.candidates.insert(entry.create_revision, leader(entry));
                    }
                }
                true
            }
            // The next changes are gone from the history, so the watch starts anew.
            Err(KvWatchError::Compacted { .. }) => {
                let again = self.election.watch().map_err(|_| KvWatchError::Stopped)?;
                self.watch = again.watch;
                self.candidates.clear();
                false
            }
            Err(error) => return Err(error),
            Ok(_) => false,
        };
        let first = self.candidates.values().next();
        let first = first.map(|leader| (leader.token, leader.revision));
        Ok(is_complete && self.delivered.replace(first) != Some(first))
    }

    fn leader(&self) -> Option<ElectionLeader> {
        self.candidates.values().next().cloned()
    }
}

impl Stream for ElectionWatch {
    type Item = Result<Option<ElectionLeader>, KvWatchError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some(update) = ready!(Pin::new(&mut self.watch).poll_next(cx)) {
            if self.absorb(update)? {
                return Poll::Ready(Some(Ok(self.leader())));
            }
        }
        Poll::Ready(None)
    }
}
