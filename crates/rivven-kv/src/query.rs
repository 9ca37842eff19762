//! Queries of client programs to the `KvStore`.

pub(super) mod key_use;
pub(super) mod listing;
pub(super) mod page;
pub(super) mod predecessor;
pub(super) mod turn;

use bytes::Bytes;
use rivven_types::{codes, internal::encoding};
use serde::{Deserialize, Serialize};

use self::{
    listing::{ListQuery, RestrictedReader},
    page::{ENTRY_OVERHEAD_BYTES, KvPage, MAX_ANSWER_BYTES, page},
    predecessor::PredecessorQuery,
};
use crate::{
    ChangePosition, KeyRange, KvEntry, KvEvent, KvLease, KvReadError, KvStore, LeaseId, Refusal,
    history::{History, Limits},
    lease::Leases,
};

/// Maximum number of changes read for one answer. Commands wait meanwhile.
const MAX_CHANGES_READ: usize = 1_024;

/// Query of a client program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvQuery {
    /// Reads a key.
    Get {
        /// The key.
        key: String,
        /// Revision to read at; `None` for the current one.
        revision: Option<u64>,
    },
    /// Reads keys in order.
    Range {
        /// Keys to read.
        range: KeyRange,
        /// Maximum number of entries to return.
        limit: u64,
        /// Revision to read at; `None` for the current one.
        revision: Option<u64>,
    },
    /// Reads the state of a lease.
    Lease {
        /// The lease.
        lease: LeaseId,
    },
    /// Reads changes.
    Changes {
        /// Keys whose changes are read.
        range: KeyRange,
        /// Position of the first change.
        from: ChangePosition,
    },
}

/// Answer to a [`KvQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvAnswer {
    /// Entry of a key.
    Value {
        /// Revision that was read.
        revision: u64,
        /// The entry; `None` if the key does not exist.
        entry: Option<KvEntry>,
    },
    /// Entries of a range.
    Values(KvPage),
    /// State of a lease; `None` if it has ended.
    Lease(Option<KvLease>),
    /// Some changes. Those of one revision may be split across answers.
    Changes {
        /// The changes.
        events: Vec<KvEvent>,
        /// Position of the next change.
        next: ChangePosition,
        /// Whether there are further changes.
        more: bool,
    },
    /// The requested revision is compacted or does not exist yet.
    NotAt(KvReadError),
}

impl KvAnswer {
    /// Length from which a value keeps the memory of its message. A shorter one might keep much more than itself.
    #[doc(hidden)]
    pub const LONG_BYTES: usize = 32 << 10;

    /// Decodes an answer. The long value of a key shares the memory of `encoded`.
    ///
    /// # Errors
    /// The bytes do not begin with an answer.
    #[doc(hidden)]
    pub fn decode(encoded: &Bytes) -> Result<Self, encoding::Error> {
        /// Start of [`KvAnswer::Value`], up to the first field of its entry.
        #[derive(Deserialize)]
        enum Start<'a> {
            Value {
                revision: u64,
                #[serde(borrow)]
                value: Option<&'a [u8]>,
            },
        }
        if encoded.len() >= Self::LONG_BYTES
            && let Ok((Start::Value { revision, value }, rest)) = encoding::take_from_bytes(encoded)
            && let Some(value) = value
        {
            let without_value = [[0].as_slice(), rest].concat();
            let entry = Some(KvEntry {
                value: encoded.slice_ref(value),
                ..encoding::from_bytes(&without_value)?
            });
            return Ok(Self::Value { revision, entry });
        }
        encoding::from_bytes(encoded)
    }
}

impl KvStore {
    /// Answers an encoded [`KvQuery`] with an encoded [`KvAnswer`].
    ///
    /// # Errors
    /// The query cannot be decoded.
    pub fn answer(&self, query: &[u8]) -> Result<Vec<u8>, Refusal> {
        let malformed = |error| {
            Refusal::new(
                codes::MALFORMED_REQUEST,
                format!("the query is not understood: {error}"),
            )
        };
        if let Some(query) = PredecessorQuery::decode(query) {
            return encode(&query.answer(self)?);
        }
        if let Some(query) = ListQuery::decode(query) {
            return encode(&query.answer(self, None)?);
        }
        match encoding::take_from_bytes(query).map_err(malformed)? {
            (query, []) => encode(&self.evaluate(query)),
            // A field of a later release would change the answer.
            _ => Err(malformed(encoding::Error::TRAILING_BYTES)),
        }
    }

    /// Answers an encoded query whose answer depends on the rights of `reader`. `None` if [`Self::answer`] suits it.
    ///
    /// # Errors
    /// `lease-not-owned`.
    #[doc(hidden)]
    pub fn answer_restricted(
        &self,
        reader: &RestrictedReader<'_>,
        query: &[u8],
    ) -> Result<Option<Vec<u8>>, Refusal> {
        if let Ok(KvQuery::Lease { lease }) = encoding::from_bytes(query) {
            self.check_lease_owner(reader.name, lease)?;
        }
        match ListQuery::decode(query) {
            Some(query @ (ListQuery::Leases { .. } | ListQuery::LeaseKeys { .. })) => {
                encode(&query.answer(self, Some(reader))?).map(Some)
            }
            Some(ListQuery::Keys { .. }) | None => Ok(None),
        }
    }

    /// Revision at which an encoded query lists keys, if it names one.
    #[must_use]
    #[doc(hidden)]
    pub fn listed_revision(query: &[u8]) -> Option<u64> {
        if let Some(ListQuery::Keys { revision, .. }) = ListQuery::decode(query) {
            return revision;
        }
        let KvQuery::Range { revision, .. } = encoding::from_bytes(query).ok()? else {
            return None;
        };
        revision
    }
}

fn encode(answer: &impl Serialize) -> Result<Vec<u8>, Refusal> {
    encoding::to_vec(answer).map_err(|error| Refusal::new(codes::MALFORMED_RESPONSE, error.to_string()))
}

fn evaluate(store: &KvStore, query: KvQuery) -> Result<KvAnswer, KvReadError> {
    let now = store.revision();
    Ok(match query {
        KvQuery::Get { key, revision } => KvAnswer::Value {
            revision: revision.unwrap_or(now),
            entry: store.get_at(&key, revision.unwrap_or(now))?.cloned(),
        },
        KvQuery::Range {
            range,
            limit,
            revision,
        } => {
            let revision = revision.unwrap_or(now);
            let entries = store.range_at(&range, revision)?;
            KvAnswer::Values(page(
                entries.map(|(key, entry)| (key, entry.clone())),
                revision,
                limit,
            ))
        }
        KvQuery::Lease { lease } => KvAnswer::Lease(store.lease(lease)),
        KvQuery::Changes { range, from } => {
            let mut bytes = 0_usize;
            let (events, next) = store.changes_part(&range, from, MAX_CHANGES_READ, |event| {
                let value = |entry: &Option<KvEntry>| entry.as_ref().map_or(0, |entry| entry.value.len());
                let size = event.key.len() + value(&event.entry) + value(&event.previous);
                bytes = bytes.saturating_add(size + ENTRY_OVERHEAD_BYTES);
                bytes <= MAX_ANSWER_BYTES
            })?;
            let more = next.revision <= now;
            KvAnswer::Changes { events, next, more }
        }
    })
}

impl KvStore {
    /// Answers a query.
    #[must_use]
    #[doc(hidden)]
    pub fn evaluate(&self, query: KvQuery) -> KvAnswer {
        evaluate(self, query).unwrap_or_else(KvAnswer::NotAt)
    }

    /// Keys that the current revision has changed, if it was too large for the history.
    #[must_use]
    #[doc(hidden)]
    pub fn oversized_revision(&self) -> Option<impl Iterator<Item = &str>> {
        Some(self.history.oversized(self.revision)?.iter().map(|key| &**key))
    }

    /// Clone for reads of keys at any readable revision. It keeps no lease alive, and must execute no command.
    #[must_use]
    #[doc(hidden)]
    pub fn keys_and_history(&self) -> Self {
        Self {
            leases: Leases::default(),
            ..self.clone()
        }
    }

    /// Like [`Self::keys_and_history`], for the current revision only.
    #[must_use]
    #[doc(hidden)]
    pub fn current_keys(&self) -> Self {
        Self {
            history: History::starting_at(self.revision, Limits::default()),
            ..self.keys_and_history()
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::{KvCommand, KvOp, KvTxn};

    fn ask(store: &KvStore, query: &KvQuery) -> KvAnswer {
        let answer = store.answer(&postcard::to_vec(query).unwrap()).unwrap();
        postcard::from_bytes(&answer).unwrap()
    }

    #[test]
    fn only_the_long_value_of_a_key_shares_the_memory_of_its_answer() {
        for (bytes, is_shared) in [(100, false), (KvAnswer::LONG_BYTES, true)] {
            let mut store = KvStore::new();
            store.execute(KvCommand::put("k", "earlier"));
            store.execute(KvCommand::put("k", vec![7; bytes]));
            let key = "k".into();
            let answer = store.evaluate(KvQuery::Get { key, revision: None });
            let encoded = Bytes::from(encode(&answer).unwrap());
            let decoded = KvAnswer::decode(&encoded).unwrap();
            assert_eq!(decoded, answer);
            let KvAnswer::Value { entry, .. } = decoded else {
                panic!("no value");
            };
            let memory = encoded.as_ptr_range();
            assert_eq!(memory.contains(&entry.unwrap().value.as_ptr()), is_shared);
        }
    }

    #[test]
    fn a_range_is_cut_at_its_limit_and_at_the_bytes_of_an_answer() {
        let mut store = KvStore::new();
        for index in 1..=4 {
            let command = KvCommand::put(format!("k{index}"), vec![7; 900 << 10]);
            store.execute(command);
        }
        let check = |limit, expected: usize| {
            let range = KeyRange::all();
            let revision = None;
            let query = KvQuery::Range {
                range,
                limit,
                revision,
            };
            let KvAnswer::Values(page) = ask(&store, &query) else {
                panic!("no page");
            };
            assert_eq!((page.entries.len(), page.more), (expected, true), "{limit}");
        };
        check(1, 1);
        check(100, 2);
    }

    proptest! {
        /// Holds for any size limit and any split of a revision.
        #[test]
        fn parts_of_changes_are_together_all_changes(
            revisions in vec(vec((0_u8..6, any::<bool>()), 1..12), 1..20),
            range in prop_oneof![Just(KeyRange::all()), Just(KeyRange::from_to("k1", "k4"))],
            from in 1_u64..20,
            limit in 1_usize..9,
            room in 0_usize..5,
        ) {
            let mut store = KvStore::new();
            for ops in revisions {
                let ops = ops.into_iter().map(|(key, put)| match put {
                    true => KvOp::put(format!("k{key}"), "v"),
                    false => KvOp::Delete { key: format!("k{key}") },
                });
                let txn = ops.fold(KvTxn::new(), KvTxn::then);
                store.execute(KvCommand::Txn(txn));
            }
            let all = store.changes(&range, from, usize::MAX).unwrap();
            let mut events = Vec::new();
            let mut position = ChangePosition::at(from);
            while position.revision <= store.revision() {
                let mut held = 0;
                let (part, next) = store
                    .changes_part(&range, position, limit, |_| {
                        held += 1;
                        held <= room
                    })
                    .unwrap();
                prop_assert!(part.len() <= limit.min(room.max(1)));
                prop_assert!((next.revision, next.skip) > (position.revision, position.skip), "it goes on");
                events.extend(part);
                position = next;
            }
            prop_assert_eq!(events, all.events);
            prop_assert_eq!(position, ChangePosition::at(from.max(store.revision() + 1)));
        }
    }

    #[test]
    fn what_cannot_be_answered_is_refused() {
        let store = KvStore::new();
        let query = KvQuery::Get {
            key: "a".into(),
            revision: Some(9),
        };
        let current = 0;
        let to_come = KvReadError::FutureRevision { current };
        assert_eq!(ask(&store, &query), KvAnswer::NotAt(to_come));
        assert_eq!(store.answer(&[9]).unwrap_err().code, "malformed-request");
        let range = KvQuery::Range {
            range: KeyRange::all(),
            limit: 1,
            revision: None,
        };
        let mut query = postcard::to_vec(&range).unwrap();
        store.answer(&query).unwrap();
        query.push(0);
        assert_eq!(store.answer(&query).unwrap_err().code, "malformed-request");
    }
}
