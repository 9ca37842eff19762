//! [`QueueKeys`]: the keys of the contenders for a lock or an election, and their order.
//!
//! The key with the lowest creation revision is first. Guards and the HTTP API share the queues through this type.

use rivven_kv::{
    KeyRange, KvEntry,
    internal::{Predecessor, PredecessorQuery},
};
use rivven_raft_client::Consistency;

use super::{
    Kv,
    lock_error::{LockError, MAX_LOCK_NAME_BYTES},
};
use crate::ReadError;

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

/// Keys of one queue.
#[derive(Clone, Debug)]
pub struct QueueKeys {
    prefix: String,
}

impl QueueKeys {
    /// Keys of the queue `name`. Fails if the name is invalid.
    pub fn new(kind: QueueKind, name: &str) -> Result<Self, LockError> {
        check_name(name)?;
        // Otherwise the queue of `a` would contain that of `a@b`. No name contains a `%`.
        let name = name.replace('@', "%40");
        let prefix = match kind {
            QueueKind::Lock => format!("rivven/locks/{name}@"),
            QueueKind::Election => format!("rivven/elections/{name}@"),
        };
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
