//! Lists locks and elections, with their holders and waiters.

use bytes::Bytes;
use rivven_kv::{KeyRange, KvEntry, LeaseId, internal::HolderLimit};
use rivven_raft_client::Consistency;

use super::{
    Kv,
    lock_error::LockError,
    queue_keys::{QueueKeys, QueueKind},
};
use crate::ReadError;

/// Number of keys that a listing reads at once.
const PAGE_KEYS: usize = 1_000;

/// Bytes of keys and values from which on a listing begins no further lock.
const MAX_LISTED_BYTES: usize = 2 << 20;

/// Program that holds a lock or waits for it, or a candidate of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockContender {
    /// Key of the contender.
    pub key: String,
    /// Fencing token that the contender has, or gets once it holds.
    pub token: u64,
    /// Value that the contender has published.
    pub value: Bytes,
    /// Lease of the key. Revoking it removes the contender.
    pub lease: Option<LeaseId>,
    /// Largest number of holders that the contender allows: 1 if it is exclusive, and `None` if it is shared.
    pub max_holders: Option<u32>,
    /// Whether the contender holds the lock, or leads.
    pub is_holder: bool,
}

/// Lock or election that has contenders.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockState {
    /// Name of the lock or election.
    pub name: String,
    /// Contenders in the order of their arrival, so the holders are first.
    pub contenders: Vec<LockContender>,
}

/// Locks or elections at one revision. From [`Kv::locks`] and [`Kv::elections`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockListing {
    /// Revision of the listing.
    pub revision: u64,
    /// Locks or elections, in the order of their keys.
    pub locks: Vec<LockState>,
    /// Whether further ones follow. Continue after the last name.
    pub more: bool,
}

impl Kv {
    /// Up to `limit` locks that are held and whose names begin with `prefix`, with their contenders. Linearizable.
    ///
    /// The listing continues `after` the last name of an earlier one. It ends early once it has about 2 MiB.
    pub async fn locks(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<LockListing, LockError> {
        QueueKind::Lock.list(self, prefix, after, limit).await
    }

    /// Same as [`Self::locks`], for the elections that have a leader.
    pub async fn elections(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<LockListing, LockError> {
        QueueKind::Election.list(self, prefix, after, limit).await
    }
}

impl QueueKind {
    /// Lists the queues of this kind, as [`Kv::locks`] does.
    pub async fn list(
        self,
        kv: &Kv,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<LockListing, LockError> {
        let mut range = KeyRange::prefix(self.key_prefix(prefix)?);
        if let Some(after) = after {
            range = range.after(&format!("{}{}", QueueKeys::new(self, after)?.prefix(), char::MAX));
        }
        let mut queues = Queues::default();
        let mut revision = None;
        loop {
            let page = kv
                .page(&range, revision, PAGE_KEYS, Consistency::Linearizable)
                .await?;
            let last = page.entries.last().filter(|_| page.more);
            let rest = last.map(|(key, _)| range.after(key));
            let mut entries = page.entries.into_iter();
            let is_full = !entries.all(|(key, entry)| queues.add(self, key, entry, limit));
            match rest {
                Some(rest) if !is_full => range = rest,
                Some(_) | None => return Ok(queues.finish(page.revision, is_full)),
            }
            revision = Some(page.revision);
        }
    }
}

impl QueueKeys {
    /// All contenders, in the order of their arrival. Linearizable.
    pub async fn contenders(&self, kv: &Kv) -> Result<Vec<LockContender>, ReadError> {
        let listing = kv
            .range(&self.range(), None, usize::MAX, Consistency::Linearizable)
            .await?;
        Ok(contenders(listing.entries))
    }
}

/// Keys of a listing, by the name of their queue. The keys of one queue are neighbours.
#[derive(Default)]
struct Queues {
    entries: Vec<(String, Vec<(String, KvEntry)>)>,
    bytes: usize,
}

impl Queues {
    /// Adds the next key. Returns `false` if it begins a queue for which the listing has no room.
    fn add(&mut self, kind: QueueKind, key: String, entry: KvEntry, limit: usize) -> bool {
        let Some(name) = kind.name_of(&key) else {
            return true;
        };
        let is_full = self.entries.len() >= limit || self.bytes >= MAX_LISTED_BYTES;
        self.bytes = self.bytes.saturating_add(key.len() + entry.value.len());
        match self.entries.last_mut() {
            Some((last, entries)) if *last == name => entries.push((key, entry)),
            Some(_) | None if is_full => return false,
            Some(_) | None => self.entries.push((name, vec![(key, entry)])),
        }
        true
    }

    fn finish(self, revision: u64, more: bool) -> LockListing {
        let locks = self.entries.into_iter().map(|(name, entries)| LockState {
            name,
            contenders: contenders(entries),
        });
        let locks = locks.collect();
        LockListing {
            revision,
            locks,
            more,
        }
    }
}

/// Contenders with the keys of one queue.
fn contenders(mut entries: Vec<(String, KvEntry)>) -> Vec<LockContender> {
    entries.sort_by_key(|(_, entry)| entry.create_revision);
    let holders = HolderLimit::holders(entries.iter().map(|(key, _)| key.as_str()));
    let places = entries.into_iter().enumerate();
    let contenders = places.map(|(place, (key, entry))| LockContender {
        token: entry.create_revision,
        value: entry.value,
        lease: entry.lease,
        max_holders: HolderLimit::of_key(&key).count(),
        is_holder: place < holders,
        key,
    });
    contenders.collect()
}
