//! [`QueueKeys`]: the keys of the contenders for a lock or an election, and their order.
//!
//! The key with the lowest creation revision is first. Guards and the HTTP API share the queues through this type.

use std::time::Duration;

use bytes::Bytes;
use rivven_kv::{
    CompareTarget, Comparison, KeyRange, KvCompare, KvEntry, KvEvent, KvOp, KvTxn, Lifetime,
    internal::{HolderLimit, Predecessor, PredecessorQuery, Turn},
};
use rivven_raft_client::{Consistency, KvUpdate, WatchFrom};
use tokio::time::{sleep, timeout};

use super::{
    Kv,
    lock_error::{LockError, MAX_LOCK_NAME_BYTES},
};
use crate::{ReadError, WriteError};

/// Delay before a failed read or watch of the queue, or a write with an unknown outcome, is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Time for each waiter ahead, after which a contender of a counted lock reads the queue without a signal. The signal
/// is missing if its writer hangs, or if feature level 10 is not finalised.
const RECHECK_PER_WAITER: Duration = Duration::from_secs(1);

/// Characters of a name besides ASCII letters and digits.
const NAME_PUNCTUATION: &str = ".-_:/@+";

/// Kind of a queue. Each has names of its own.
#[derive(Clone, Copy, Debug)]
pub enum QueueKind {
    /// Queue of a [`Lock`](super::Lock).
    Lock,
    /// Queue of an [`Election`](super::Election).
    Election,
}

impl QueueKind {
    /// Prefix of the keys of all queues whose names begin with `prefix`. Fails if no name can begin with it.
    pub fn key_prefix(self, prefix: &str) -> Result<String, LockError> {
        if !prefix.is_empty() {
            check_name(prefix)?;
        }
        // Otherwise the queue of `a` would contain that of `a@b`. No name contains a `%`.
        Ok(format!("{}{}", self.root(), prefix.replace('@', "%40")))
    }

    /// Name of the queue to which `key` belongs, if any.
    pub(super) fn name_of(self, key: &str) -> Option<String> {
        let (name, _) = key.strip_prefix(self.root())?.split_once('@')?;
        let name = name.replace("%40", "@");
        check_name(&name).is_ok().then_some(name)
    }

    const fn root(self) -> &'static str {
        match self {
            Self::Lock => "rivven/locks/",
            Self::Election => "rivven/elections/",
        }
    }
}

/// Keys of one queue.
#[derive(Clone, Debug)]
pub struct QueueKeys {
    prefix: String,
}

impl QueueKeys {
    /// Keys of the queue `name`. Fails if the name is invalid.
    pub fn new(kind: QueueKind, name: &str) -> Result<Self, LockError> {
        check_name(name)?;
        let prefix = format!("{}@", kind.key_prefix(name)?);
        Ok(Self { prefix })
    }

    /// Prefix of all keys.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Key of the exclusive contender `id`.
    pub fn key(&self, id: u128) -> String {
        format!("{}{id:032x}", self.prefix)
    }

    /// Key of the contender `id` that holds beside others up to `limit`.
    pub fn key_with_limit(&self, id: u128, limit: HolderLimit) -> String {
        format!("{}{limit}", self.key(id))
    }

    /// Keys of the contender `id` with any limit.
    pub fn range_of(&self, id: u128) -> KeyRange {
        KeyRange::prefix(self.key(id))
    }

    pub(super) fn range(&self) -> KeyRange {
        KeyRange::prefix(&self.prefix)
    }

    /// Entry of the first contender, which holds the lock or leads.
    pub async fn first(&self, kv: &Kv) -> Result<Option<KvEntry>, ReadError> {
        let listing = kv
            .range(&self.range(), None, usize::MAX, Consistency::Linearizable)
            .await?;
        let entries = listing.entries.into_iter().map(|(_, entry)| entry);
        Ok(entries.min_by_key(|entry| entry.create_revision))
    }

    /// Finds the contender before the one whose key has the creation revision `token`, and decides its turn.
    pub async fn predecessor(
        &self,
        kv: &Kv,
        token: u64,
        consistency: Consistency,
    ) -> Result<Predecessor, ReadError> {
        let query = PredecessorQuery {
            range: self.range(),
            created: token,
        };
        let found = kv
            .backend
            .predecessor(&query, kv.read_options(consistency))
            .await?;
        if let Some(found) = found {
            return Ok(found);
        }
        let listing = kv.range(&query.range, None, usize::MAX, consistency).await?;
        let entries = listing.entries.iter().map(|(key, entry)| (key.as_str(), entry));
        Ok(query.search(listing.revision, entries))
    }

    /// Waits until the contender with `token`, which has `found` its turn, should read the queue again. Returns the
    /// revision that this read must have reached.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn wait_for_change(&self, kv: &Kv, found: &Predecessor, token: u64) -> u64 {
        let changed = |keys| changed(kv, keys, found.revision + 1, token);
        let changed = match &found.turn {
            Turn::Hold { .. } => Some(found.revision),
            Turn::AfterRelease(key) => changed(KeyRange::key(key)).await,
            Turn::AfterAny => changed(self.range()).await,
            Turn::AfterWaiter { key, waiters } => {
                let recheck = RECHECK_PER_WAITER.saturating_mul(u32::try_from(*waiters).unwrap_or(u32::MAX));
                let signal = timeout(recheck, changed(KeyRange::key(key)));
                signal.await.unwrap_or(Some(found.revision))
            }
        };
        if changed.is_none() {
            sleep(RETRY_DELAY).await;
        }
        changed.unwrap_or(found.revision)
    }

    /// Writes the `key` of the contender with `token` again, to change its value or to signal that it holds. Returns
    /// whether that contender is still in the queue.
    pub async fn rewrite(
        kv: &Kv,
        key: &str,
        token: u64,
        value: Bytes,
        lifetime: Lifetime,
    ) -> Result<bool, WriteError> {
        let is_same = KvCompare::new(key, CompareTarget::CreateRevision(Comparison::Equal, token));
        let key = key.to_owned();
        let txn = KvTxn::new()
            .when(is_same)
            .then(KvOp::Put { key, value, lifetime });
        Ok(kv.txn(txn).await?.succeeded)
    }
}

/// Waits until a key in `keys` that was created before `token` is written or deleted, at revision `from` or later.
/// Returns that revision; `None` if the watch fails.
async fn changed(kv: &Kv, keys: KeyRange, from: u64, token: u64) -> Option<u64> {
    let mut watch = kv.watch(keys, WatchFrom::Revision(from)).ok()?;
    let is_ahead = |event: &&KvEvent| {
        let previous = event.previous.as_ref();
        previous.is_some_and(|entry| entry.create_revision < token)
    };
    loop {
        if let KvUpdate::Changes { events } = watch.next().await.ok()?
            && let Some(event) = events.iter().rfind(is_ahead)
        {
            return Some(event.revision);
        }
    }
}

/// Checks the name of a lock, an election or a singleton.
pub fn check_name(name: &str) -> Result<(), LockError> {
    let found = match name.chars().find(|char| !is_name_char(*char)) {
        Some(char) => format!("contains {char:?}"),
        None if name.is_empty() => "is empty".into(),
        None if name.len() > MAX_LOCK_NAME_BYTES => format!("has {}", name.len()),
        None => return Ok(()),
    };
    Err(LockError::InvalidName { found })
}

fn is_name_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || NAME_PUNCTUATION.contains(char)
}
