//! Queries that list keys without their values, leases, and the keys of a lease.

use bytes::Bytes;
use rivven_types::internal::encoding;
use serde::{Deserialize, Serialize};

use super::page::{ENTRY_OVERHEAD_BYTES, KvPage, MAX_ANSWER_BYTES, page};
use crate::{KeyRange, KvEntry, KvLease, KvReadError, KvStore, LeaseId, Refusal};

/// First byte of the encoded query. No [`KvQuery`](crate::KvQuery) begins with it, and that enum cannot grow.
const TAG: u8 = 65;

/// Maximum number of leases that are read for one answer, including those of other owners. Commands wait meanwhile.
const MAX_LEASES_READ: usize = 10_000;

/// One page of leases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvLeases {
    /// Leases, sorted by id.
    pub leases: Vec<KvLease>,
    /// Whether further leases may follow.
    pub more: bool,
}

/// One page of the keys of a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KvLeaseKeys {
    /// Keys, in order.
    pub keys: Vec<String>,
    /// Whether further keys follow.
    pub more: bool,
}

/// Client that may use certain keys only, and so only the leases that it has created.
#[derive(Clone, Debug)]
pub struct RestrictedReader<'a> {
    /// Name of the client.
    pub name: &'a str,
    /// Prefixes of the keys that it may read.
    pub prefixes: Vec<&'a str>,
}

/// Query for one page of a list. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListQuery {
    /// Like [`KvQuery::Range`](crate::KvQuery::Range), with empty values.
    Keys {
        /// Keys to read.
        range: KeyRange,
        /// Maximum number of entries.
        limit: u64,
        /// Revision to read at; `None` for the current one.
        revision: Option<u64>,
    },
    /// Reads leases in the order of their ids.
    Leases {
        /// Id after which the page begins; 0 for the first page.
        after: LeaseId,
        /// Maximum number of leases.
        limit: u64,
    },
    /// Reads the keys of a lease in order.
    LeaseKeys {
        /// The lease.
        lease: LeaseId,
        /// Key after which the page begins.
        after: Option<String>,
        /// Maximum number of keys.
        limit: u64,
    },
}

/// Answer to a [`ListQuery`], in the variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListAnswer {
    /// Entries with empty values.
    Keys(Result<KvPage, KvReadError>),
    /// Leases. There may be none, and yet a further page.
    Leases {
        /// The leases.
        leases: Vec<KvLease>,
        /// Id after which the next page begins; `None` on the last page.
        next_after: Option<LeaseId>,
    },
    /// Keys of the lease; `None` if it has ended.
    LeaseKeys(Option<KvLeaseKeys>),
}

impl ListQuery {
    /// Encodes the query for [`KvStore::answer`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // Texts and numbers can always be encoded.
        encoding::to_vec(&(TAG, self)).unwrap_or_default()
    }

    pub(crate) fn decode(query: &[u8]) -> Option<Self> {
        let (query, rest) = encoding::take_from_bytes(query.strip_prefix(&[TAG])?).ok()?;
        // A field of a later release would change the answer.
        rest.is_empty().then_some(query)
    }

    /// Reads the page from `store`. A `reader` gets only its own leases, and only those of their keys that it may read.
    /// The caller has checked its grant for [`Self::Keys`].
    ///
    /// # Errors
    /// `lease-not-owned`.
    pub fn answer(
        &self,
        store: &KvStore,
        reader: Option<&RestrictedReader<'_>>,
    ) -> Result<ListAnswer, Refusal> {
        let in_memory = |limit: &u64| usize::try_from(*limit).unwrap_or(usize::MAX);
        Ok(match self {
            Self::Keys {
                range,
                limit,
                revision,
            } => ListAnswer::Keys(keys(store, range, *revision, *limit)),
            Self::Leases { after, limit } => leases(store, reader, *after, in_memory(limit)),
            Self::LeaseKeys { lease, after, limit } => {
                if let Some(reader) = reader {
                    store.check_lease_owner(reader.name, *lease)?;
                }
                let attached = store.leases.keys_after(*lease, after.as_deref());
                let readable = attached
                    .map(|key| &**key)
                    .filter(|key| reader.is_none_or(|reader| reader.may_read(key)));
                let exists = store.leases.get(*lease).is_some();
                ListAnswer::LeaseKeys(exists.then(|| first_keys(readable, in_memory(limit))))
            }
        })
    }
}

impl RestrictedReader<'_> {
    fn may_read(&self, key: &str) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(*prefix))
    }
}

fn keys(store: &KvStore, range: &KeyRange, revision: Option<u64>, limit: u64) -> Result<KvPage, KvReadError> {
    let revision = revision.unwrap_or(store.revision());
    let entries = store.range_at(range, revision)?.map(|(key, entry)| {
        let value = Bytes::new();
        (key, KvEntry { value, ..*entry })
    });
    Ok(page(entries, revision, limit))
}

fn leases(
    store: &KvStore,
    reader: Option<&RestrictedReader<'_>>,
    after: LeaseId,
    limit: usize,
) -> ListAnswer {
    let mut leases = Vec::new();
    let mut last_read = after;
    let mut next_after = None;
    for (read, (id, lease)) in store.leases.after(after).enumerate() {
        let is_listed = reader.is_none_or(|reader| store.owners.is_counted_as(reader.name, lease.owner));
        if read >= MAX_LEASES_READ || (is_listed && leases.len() >= limit) {
            next_after = Some(last_read);
            break;
        }
        if is_listed {
            leases.extend(store.lease(id));
        }
        last_read = id;
    }
    ListAnswer::Leases { leases, next_after }
}

/// As many of `keys` as `limit` and the size of an answer allow.
fn first_keys<'a>(keys: impl Iterator<Item = &'a str>, limit: usize) -> KvLeaseKeys {
    let mut page = KvLeaseKeys::default();
    let mut bytes = 0_usize;
    for key in keys {
        bytes = bytes.saturating_add(key.len() + ENTRY_OVERHEAD_BYTES);
        page.more = page.keys.len() >= limit || (bytes > MAX_ANSWER_BYTES && !page.keys.is_empty());
        if page.more {
            break;
        }
        page.keys.push(key.to_owned());
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KvAnswer, KvCommand, KvQuery, KvQuotas, Lifetime};

    const GRANT: KvCommand = KvCommand::GrantLease { ttl_ms: 5_000 };

    fn ann() -> RestrictedReader<'static> {
        RestrictedReader {
            name: "ann",
            prefixes: vec!["a/"],
        }
    }

    /// Answer as a node gives it over the wire.
    fn ask(
        store: &KvStore,
        reader: Option<&RestrictedReader<'_>>,
        query: &ListQuery,
    ) -> Result<ListAnswer, Refusal> {
        let query = query.encode();
        let mut answer = store.answer(&query)?;
        if let Some(reader) = reader {
            answer = store.answer_restricted(reader, &query)?.unwrap_or(answer);
        }
        Ok(encoding::from_bytes(&answer).unwrap())
    }

    fn lease_ids(
        store: &KvStore,
        reader: Option<&RestrictedReader<'_>>,
        after: u64,
        limit: u64,
    ) -> (Vec<u64>, Option<u64>) {
        let after = LeaseId(after);
        let answer = ask(store, reader, &ListQuery::Leases { after, limit });
        let Ok(ListAnswer::Leases { leases, next_after }) = answer else {
            panic!("no leases");
        };
        let ids = leases.iter().map(|lease| lease.id.0).collect();
        (ids, next_after.map(|id| id.0))
    }

    /// Store in which leases 1 and 3 belong to ann, and lease 2 to bob.
    fn shared_store() -> KvStore {
        let mut store = KvStore::new();
        for owner in ["ann", "bob", "ann"] {
            store.execute_for(owner, &KvQuotas::default(), GRANT);
        }
        for (key, lease) in [("a/1", 1), ("a/2", 1), ("b/1", 1), ("a/3", 2)] {
            store.execute(KvCommand::put_for(key, "v", Lifetime::Lease(LeaseId(lease))));
        }
        store
    }

    #[test]
    fn values_take_no_room_in_a_listing_of_keys() {
        let mut store = KvStore::new();
        for index in 1..=5 {
            store.execute(KvCommand::put(format!("k{index}"), vec![7; 900 << 10]));
        }
        let query = ListQuery::Keys {
            range: KeyRange::prefix("k"),
            limit: 100,
            revision: Some(4),
        };
        let Ok(ListAnswer::Keys(Ok(page))) = ask(&store, None, &query) else {
            panic!("no page");
        };
        assert_eq!((page.entries.len(), page.more), (4, false));
        assert!(page.entries.iter().all(|(_, entry)| entry.value.is_empty()));
        assert_eq!(page.entries[3].1.mod_revision, 4);

        let mut query = query.encode();
        assert_eq!(KvStore::listed_revision(&query), Some(4));
        assert_eq!(
            KvStore::keys_of_query(&query).unwrap()[0].keys,
            KeyRange::prefix("k")
        );
        query.push(0);
        assert_eq!(store.answer(&query).unwrap_err().code, "malformed-request");
    }

    #[test]
    fn a_restricted_reader_lists_only_its_own_leases() {
        let store = shared_store();
        assert_eq!(lease_ids(&store, None, 0, 9), (vec![1, 2, 3], None));
        assert_eq!(lease_ids(&store, None, 1, 1), (vec![2], Some(2)));
        assert_eq!(lease_ids(&store, Some(&ann()), 0, 2), (vec![1, 3], None));
        assert_eq!(lease_ids(&store, Some(&ann()), 0, 1), (vec![1], Some(2)));
    }

    #[test]
    fn one_answer_reads_a_limited_number_of_leases() {
        let mut store = KvStore::new();
        for _ in 0..MAX_LEASES_READ {
            store.execute(GRANT);
        }
        store.execute_for("ann", &KvQuotas::default(), GRANT);
        let last = MAX_LEASES_READ as u64;
        assert_eq!(lease_ids(&store, Some(&ann()), 0, 9), (vec![], Some(last)));
        assert_eq!(lease_ids(&store, Some(&ann()), last, 9), (vec![last + 1], None));
    }

    #[test]
    fn a_restricted_reader_gets_the_keys_of_its_lease_that_it_may_read() {
        let store = shared_store();
        let keys = |reader: Option<RestrictedReader<'_>>, lease, after: Option<&str>, limit| {
            let query = ListQuery::LeaseKeys {
                lease: LeaseId(lease),
                after: after.map(str::to_owned),
                limit,
            };
            match ask(&store, reader.as_ref(), &query) {
                Ok(ListAnswer::LeaseKeys(Some(page))) => format!("{} {}", page.keys.join(","), page.more),
                Ok(ListAnswer::LeaseKeys(None)) => "ended".to_owned(),
                Ok(other) => panic!("{other:?}"),
                Err(refusal) => refusal.code,
            }
        };
        assert_eq!(keys(None, 1, None, 9), "a/1,a/2,b/1 false");
        assert_eq!(keys(None, 1, Some("a/1"), 1), "a/2 true");
        assert_eq!(keys(None, 2, None, 9), "a/3 false");
        assert_eq!(keys(Some(ann()), 1, None, 2), "a/1,a/2 false");
        assert_eq!(keys(Some(ann()), 2, None, 9), "lease-not-owned");
        assert_eq!(keys(Some(ann()), 4, None, 9), "ended");
    }

    #[test]
    fn the_remaining_time_follows_the_answer_of_release_0_1_5() {
        let mut store = KvStore::new();
        let lease = LeaseId(1);
        let remaining = |store: &KvStore| store.lease(lease).unwrap().remaining_ms;
        store.execute(GRANT);
        assert_eq!(remaining(&store), Some(5_000));
        store.expire(100);
        store.expire(5_000);
        assert_eq!(remaining(&store), Some(100));

        let answer: KvAnswer = store.evaluate(KvQuery::Lease { lease });
        let released = b"\x02\x01\x01\x88\x27\x01\xec\x27\x00";
        assert_eq!(
            encoding::to_vec(&answer).unwrap(),
            [&released[..], b"\x01\x64"].concat()
        );

        store.execute(KvCommand::RenewLease { lease });
        assert_eq!(remaining(&store), Some(5_000));
    }
}
