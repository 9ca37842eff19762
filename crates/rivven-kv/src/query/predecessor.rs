//! Query for the key of a range that was created last before another one, as a contender for a lock needs it.

use std::cmp::Ordering;

use rivven_types::{codes, internal::encoding};
use serde::{Deserialize, Serialize};

use super::turn::{HolderLimit, Turn};
use crate::{KeyRange, KvEntry, KvStore, MAX_LEASES, Refusal};

/// First byte of the encoded query. No [`KvQuery`](crate::KvQuery) begins with it, and that enum cannot grow.
const TAG: u8 = 64;

/// Query for the predecessor of the key in `range` that has the creation revision `created`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PredecessorQuery {
    /// Keys to search.
    pub range: KeyRange,
    /// Creation revision of the key.
    pub created: u64,
}

/// Answer to a [`PredecessorQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// Revision that was read.
    pub revision: u64,
    /// Whether the range has a key with the given creation revision.
    pub is_present: bool,
    /// Key with the next lower creation revision.
    pub key: Option<String>,
    /// Number of keys with a lower creation revision.
    ///
    /// The answer of release 0.1.5 ends before this field, so a client cannot decode it, and lists the keys instead.
    pub ahead: usize,
    /// Next step of the contender. One that is not present counts as shared.
    pub turn: Turn,
}

impl PredecessorQuery {
    /// Encodes the query for [`KvStore::answer`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // Texts and numbers can always be encoded.
        encoding::to_vec(&(TAG, self)).unwrap_or_default()
    }

    pub(crate) fn decode(query: &[u8]) -> Option<Self> {
        encoding::from_bytes(query.strip_prefix(&[TAG])?).ok()
    }

    /// Searches `store`.
    ///
    /// # Errors
    /// The range has so many keys that commands would wait too long for the search.
    pub fn answer(&self, store: &KvStore) -> Result<Predecessor, Refusal> {
        let mut entries = store.range(&self.range);
        let found = self.search(store.revision(), entries.by_ref().take(MAX_LEASES));
        if entries.next().is_some() {
            let message = format!("the range has more than {MAX_LEASES} keys; list it in pages");
            return Err(Refusal::new(codes::MALFORMED_REQUEST, message));
        }
        Ok(found)
    }

    /// Searches the `entries` that the range had at `revision`.
    pub fn search<'a>(
        &self,
        revision: u64,
        entries: impl Iterator<Item = (&'a str, &'a KvEntry)>,
    ) -> Predecessor {
        let mut own = None;
        let mut has_follower = false;
        let mut ahead = Vec::new();
        for (key, entry) in entries {
            match entry.create_revision.cmp(&self.created) {
                Ordering::Less => ahead.push((entry.create_revision, key)),
                Ordering::Equal => own = Some(HolderLimit::of_key(key)),
                Ordering::Greater => has_follower = true,
            }
        }
        Predecessor {
            revision,
            is_present: own.is_some(),
            key: ahead.iter().max().map(|(_, key)| (*key).to_owned()),
            ahead: ahead.len(),
            turn: Turn::decide(ahead, own.unwrap_or(HolderLimit::SHARED), has_follower),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KvCommand;

    #[test]
    fn the_predecessor_is_the_latest_earlier_key_of_the_range() {
        let mut store = KvStore::new();
        for key in ["q/c", "q/a", "other", "q/d", "q/b", "q/c"] {
            store.execute(KvCommand::put(key, "v"));
        }
        store.execute(KvCommand::delete("q/d"));
        for (created, is_present, key) in [
            (1, true, None),
            (2, true, Some("q/c")),
            (4, false, Some("q/a")),
            (5, true, Some("q/a")),
        ] {
            let range = KeyRange::prefix("q/");
            let query = PredecessorQuery {
                range: range.clone(),
                created,
            }
            .encode();
            let found: Predecessor = postcard::from_bytes(&store.answer(&query).unwrap()).unwrap();
            assert_eq!(
                (found.revision, found.is_present, found.key.as_deref()),
                (7, is_present, key)
            );
            assert_eq!(KvStore::keys_of_query(&query).unwrap()[0].keys, range);
        }
    }

    #[test]
    fn the_answer_begins_with_that_of_release_0_1_5() {
        let mut store = KvStore::new();
        for key in ["q@a+2", "q@b+2", "q@c+2"] {
            store.execute(KvCommand::put(key, ""));
        }
        let range = KeyRange::prefix("q@");
        let query = PredecessorQuery { range, created: 2 };
        let released = b"\x03\x01\x01\x05q@a+2";
        // One key ahead; the contender holds, and must signal.
        let answer = [&released[..], b"\x01\x00\x01"].concat();
        assert_eq!(store.answer(&query.encode()).unwrap(), answer);
        assert!(encoding::from_bytes::<Predecessor>(released).is_err());
    }
}
