//! Reads of a [`KvStore`] by a client.

use crate::{Consistency, Read, ReadError, StateMachine, wire::WireQuery};
use bytes::Bytes;
use futures_util::FutureExt as _;
use rivven_kv::{KeyRange, KvAnswer, KvEntry, KvLease, KvPage, KvQuery, KvStore, LeaseId, Refusal};
use rivven_types::{codes, internal::encoding};
use serde::{Serialize, de::DeserializeOwned};

use super::{Client, shared_reads::Sharing};

/// Reads of the keys of a [`KvStore`], or of one inside a larger state machine whose [`StateMachine::query`]
/// forwards queries to it.
impl<S: StateMachine + AsRef<KvStore>> Client<S> {
    /// Value of `key`. Reads that begin together share a request.
    ///
    /// A client that makes 40 stale reads a second or more sends them to a member of its own, if that is about as near
    /// as the leader. They then see what the leader had 100 ms earlier, and all that this client has written or got
    /// from a watch.
    ///
    /// # Errors
    /// Like [`Self::query`].
    pub async fn get(&self, key: &str, consistency: Consistency) -> Result<Read<Option<KvEntry>>, ReadError> {
        let query = KvQuery::Get {
            key: key.to_owned(),
            revision: None,
        };
        let body = Bytes::from(encode(&query)?);
        let spread = match consistency {
            Consistency::Stale => self.inner.query_follower(&body, self.timeout).boxed().await,
            Consistency::Linearizable | Consistency::Lease => None,
        };
        let read = match spread {
            Some(read) => read,
            None => {
                let query = WireQuery {
                    consistency,
                    wait: None,
                    body,
                };
                self.inner.query(query, Sharing::Shared, self.timeout).await?
            }
        };
        match KvAnswer::decode(&read.value).map_err(|error| not_understood(&error))? {
            KvAnswer::Value { entry, .. } => Ok(Read::new(entry, read.applied_index)),
            other => Err(unexpected(&other)),
        }
    }

    /// Entries of `range` in order: at most `limit`, and at most 2 MiB.
    ///
    /// With `revision`, the entries as of that revision. To continue after a page with [`KvPage::more`], use the
    /// same revision.
    ///
    /// # Errors
    /// Like [`Self::query`]; [`ReadError::Revision`] if the revision is no longer kept or does not exist yet.
    pub async fn range(
        &self,
        range: KeyRange,
        limit: u64,
        revision: Option<u64>,
        consistency: Consistency,
    ) -> Result<Read<KvPage>, ReadError> {
        let query = KvQuery::Range {
            range,
            limit,
            revision,
        };
        let read = self.ask_kv(consistency, &query).await?;
        match read.value {
            KvAnswer::Values(page) => Ok(Read::new(page, read.applied_index)),
            other => Err(unexpected(&other)),
        }
    }

    /// State of a lease; `None` if it has expired. Leases are granted, renewed and revoked by commands.
    ///
    /// # Errors
    /// Like [`Self::query`].
    pub async fn lease(
        &self,
        lease: LeaseId,
        consistency: Consistency,
    ) -> Result<Read<Option<KvLease>>, ReadError> {
        let query = encode(&KvQuery::Lease { lease })?;
        let read = self.query(consistency, query, self.timeout).await?;
        // The answer of release 0.1.5 ends before the remaining time. A zero byte stands for none, or is ignored.
        let answer = [&read.value[..], &[0]].concat();
        match decode(&answer)? {
            KvAnswer::Lease(lease) => Ok(Read::new(lease, read.applied_index)),
            other => Err(unexpected(&other)),
        }
    }

    async fn ask_kv(&self, consistency: Consistency, query: &KvQuery) -> Result<Read<KvAnswer>, ReadError> {
        let read = self.query(consistency, encode(query)?, self.timeout).await?;
        Ok(Read::new(decode(&read.value)?, read.applied_index))
    }
}

/// Error for an answer that does not match the query.
pub(super) fn unexpected(answer: &KvAnswer) -> ReadError {
    match answer {
        KvAnswer::NotAt(error) => (*error).into(),
        _ => not_understood(&"another kind of answer"),
    }
}

pub(super) fn encode(query: &impl Serialize) -> Result<Vec<u8>, ReadError> {
    encoding::to_vec(query).map_err(|error| not_understood(&error))
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ReadError> {
    encoding::from_bytes(bytes).map_err(|error| not_understood(&error))
}

fn not_understood(what: &dyn std::fmt::Display) -> ReadError {
    let message =
        format!("client and node do not understand each other: {what}; use the same release for both");
    ReadError::Refused(Refusal::new(codes::MALFORMED_REQUEST, message))
}
