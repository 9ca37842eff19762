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

    /// Waits until the contender with `token`, which has `found` its turn, is first or should read the queue again.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn wait_for_change(&self, kv: &Kv, found: &Predecessor, token: u64) -> Woken {
        let unchanged = Woken {
            revision: found.revision,
            is_first: false,
        };
        // The second contender watches the whole queue, so that it also sees whether its own key is still there.
        let is_second = found.is_present && found.ahead == 1;
        let changed = |keys, is_second| changed(kv, keys, found.revision + 1, token, is_second);
        let woken = match &found.turn {
            Turn::Hold { .. } => Some(unchanged),
            Turn::AfterRelease(_) if is_second => changed(self.range(), true).await,
            Turn::AfterRelease(key) => changed(KeyRange::key(key), false).await,
            Turn::AfterAny => changed(self.range(), false).await,
            Turn::AfterWaiter { key, waiters } => {
                let recheck = RECHECK_PER_WAITER.saturating_mul(u32::try_from(*waiters).unwrap_or(u32::MAX));
                let signal = timeout(recheck, changed(KeyRange::key(key), false));
                signal.await.unwrap_or(Some(unchanged))
            }
        };
        if woken.is_none() {
            sleep(RETRY_DELAY).await;
        }
        woken.unwrap_or(unchanged)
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

/// Result of [`QueueKeys::wait_for_change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Woken {
    /// Revision that the next read of the queue must have reached.
    pub revision: u64,
    /// Whether the contender was the first of the queue at that revision. `false` if only a read can tell.
    pub is_first: bool,
}

impl Woken {
    /// Effect of `events` on the contender with `token`. `None` unless a key ahead was written or deleted, or its own key
    /// was deleted. `is_second` says that one key was ahead, and that `events` are those of the whole queue.
    fn by(events: &[KvEvent], token: u64, is_second: bool) -> Option<Self> {
        let mut revision = None;
        let mut is_released = false;
        let mut is_removed = false;
        for event in events {
            let is_deletion = event.entry.is_none();
            match event.previous.as_ref().map(|entry| entry.create_revision) {
                Some(created) if created < token => is_released |= is_deletion,
                Some(created) if created == token && is_deletion => is_removed = true,
                Some(_) | None => continue,
            }
            revision = Some(event.revision);
        }
        Some(Self {
            revision: revision?,
            is_first: is_second && is_released && !is_removed,
        })
    }
}

/// Watches `keys` from revision `from` on, until their changes wake the contender with `token`. `None` if the watch fails.
async fn changed(kv: &Kv, keys: KeyRange, from: u64, token: u64, is_second: bool) -> Option<Woken> {
    let mut watch = kv.watch(keys, WatchFrom::Revision(from)).ok()?;
    loop {
        if let KvUpdate::Changes { events } = watch.next().await.ok()?
            && let Some(woken) = Woken::by(&events, token, is_second)
        {
            return Some(woken);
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

#[cfg(test)]
mod tests {
    use rivven_kv::{KvCommand, KvStore};

    use super::*;

    /// Effect of `commands` on the second of the contenders `a` and `b`: whether it is first, if it is woken.
    fn is_first_after(commands: Vec<KvCommand>) -> Option<bool> {
        let mut store = KvStore::new();
        let joins = [KvCommand::put("a", ""), KvCommand::put("b", "")];
        for command in joins.into_iter().chain(commands) {
            store.execute(command);
        }
        let events = store.changes(&KeyRange::all(), 3, usize::MAX).unwrap().events;
        assert!(!Woken::by(&events, 2, false).is_some_and(|woken| woken.is_first));
        Woken::by(&events, 2, true).map(|woken| woken.is_first)
    }

    #[test]
    fn the_second_contender_is_first_after_the_release_unless_it_was_removed() {
        let put = |key: &str| KvCommand::put(key, "v");
        let delete = |key: &str| KvCommand::delete(key);
        assert_eq!(is_first_after(vec![put("c"), put("b"), delete("c")]), None);
        assert_eq!(is_first_after(vec![put("a")]), Some(false));
        assert_eq!(is_first_after(vec![put("c"), delete("a")]), Some(true));
        assert_eq!(is_first_after(vec![delete("b")]), Some(false));
        assert_eq!(is_first_after(vec![delete("a"), delete("b")]), Some(false));
    }
}
