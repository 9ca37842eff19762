//! [`Backend`]: executes the calls of a [`Kv`](super::Kv), on the node of this process or through a remote client.

pub(super) mod local;
pub(super) mod remote;

use std::{fmt, time::Duration};

use futures_util::future::BoxFuture;
use rivven_cluster_metadata::{machine::OpResponse, op::Op};
use rivven_kv::{
    KeyRange, KvEntry, KvLease, LeaseId,
    internal::{Predecessor, PredecessorQuery},
};
use rivven_raft_client::{Consistency, Read, WatchFrom};
use rivven_raft_client::{ProposeOptions, session::Submitter};

use super::{listing::KvListing, watch::Updates};
use crate::{ReadError, WriteError};

/// Consistency and time limit of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadOptions {
    pub(super) consistency: Consistency,
    pub(super) timeout: Duration,
}

pub(super) type Reading<'a, T> = BoxFuture<'a, Result<T, ReadError>>;

/// Executes the operations of a [`Kv`](super::Kv), whose methods document the results.
pub(super) trait Backend: fmt::Debug + Send + Sync {
    fn propose(&self, op: Op, options: ProposeOptions) -> BoxFuture<'_, Result<OpResponse, WriteError>>;

    fn submitter(&self, timeout: Duration) -> Result<Submitter, WriteError>;

    /// Records that the program holds a lease of `ttl`. Only a client needs to know.
    fn note_lease(&self, _ttl: Duration) {}

    fn get<'a>(&'a self, key: &'a str, options: ReadOptions) -> Reading<'a, Read<Option<KvEntry>>>;

    fn page<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: Option<u64>,
        limit: usize,
        options: ReadOptions,
    ) -> Reading<'a, KvListing>;

    fn lease(&self, lease: LeaseId, options: ReadOptions) -> Reading<'_, Option<KvLease>>;

    /// Among the keys in `query.range`, finds the key that was created most recently before the revision
    /// `query.created`. Returns `None` if the node does not support this query. The caller must then list the keys
    /// instead.
    fn predecessor<'a>(
        &'a self,
        query: &'a PredecessorQuery,
        options: ReadOptions,
    ) -> Reading<'a, Option<Predecessor>>;

    fn watch(
        &self,
        range: KeyRange,
        from: WatchFrom,
        timeout: Duration,
    ) -> Result<Box<dyn Updates>, ReadError>;
}
