//! [`Backend`]: executes the calls of a [`Kv`](super::Kv), on the node of this process or through a remote client.

pub(super) mod local;
pub(super) mod remote;

use std::time::Duration;

use futures_util::future::BoxFuture;
use rivven_cluster_metadata::{machine::OpResponse, op::Op};
use rivven_kv::{
    KeyRange, KvEntry, KvLease, LeaseId,
    internal::{ListAnswer, ListQuery, Predecessor, PredecessorQuery},
};
use rivven_raft_client::{ProposeOptions, Read, WatchFrom, session::Submitter};

use self::{local::Local, remote::Remote};
use super::{
    listing::{KvListing, Values},
    read_options::ReadOptions,
    watch::Updates,
};
use crate::{ReadError, WriteError};

/// Boxed, so that the future of a read is as small on a node as in a client.
type Reading<'a, T> = BoxFuture<'a, Result<T, ReadError>>;

/// Executes the operations of a [`Kv`](super::Kv), whose methods document the results.
#[derive(Debug)]
pub(super) enum Backend {
    Node(Local),
    Client(Box<Remote>),
}

impl Backend {
    pub(super) fn propose(
        &self,
        op: Op,
        options: ProposeOptions,
    ) -> BoxFuture<'_, Result<OpResponse, WriteError>> {
        match self {
            Self::Node(node) => Box::pin(node.propose(op, options)),
            Self::Client(client) => Box::pin(client.propose(op, options)),
        }
    }

    pub(super) fn submitter(&self, timeout: Duration) -> Result<Submitter, WriteError> {
        match self {
            Self::Node(node) => node.for_write()?.submitter(timeout),
            Self::Client(remote) => Ok(Submitter::of_client(&remote.client, timeout)),
        }
    }

    /// Name of the caller for which a node acts; empty if the process acts for itself.
    pub(super) fn caller(&self) -> &str {
        match self {
            Self::Node(node) => node.rights.name(),
            Self::Client(_) => "",
        }
    }

    /// Records that the program holds a lease of `ttl`. Only a client needs to know.
    pub(super) fn note_lease(&self, ttl: Duration) {
        match self {
            Self::Node(_) => {}
            Self::Client(remote) => remote.client.note_lease(ttl),
        }
    }

    pub(super) fn get<'a>(
        &'a self,
        key: &'a str,
        options: ReadOptions,
    ) -> Reading<'a, Read<Option<KvEntry>>> {
        match self {
            Self::Node(node) => Box::pin(node.get(key, options)),
            Self::Client(client) => Box::pin(client.get(key, options)),
        }
    }

    pub(super) fn page<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: Option<u64>,
        limit: usize,
        values: Values,
        options: ReadOptions,
    ) -> Reading<'a, KvListing> {
        match self {
            Self::Node(node) => Box::pin(node.page(range, revision, limit, values, options)),
            Self::Client(client) => Box::pin(client.page(range, revision, limit, values, options)),
        }
    }

    pub(super) fn lease(&self, lease: LeaseId, options: ReadOptions) -> Reading<'_, Option<KvLease>> {
        match self {
            Self::Node(node) => Box::pin(node.lease(lease, options)),
            Self::Client(client) => Box::pin(client.lease(lease, options)),
        }
    }

    /// Reads a page of leases, or of the keys of a lease.
    pub(super) fn list<'a>(&'a self, query: &'a ListQuery, options: ReadOptions) -> Reading<'a, ListAnswer> {
        match self {
            Self::Node(node) => Box::pin(node.list(query, options)),
            Self::Client(client) => Box::pin(client.list(query, options)),
        }
    }

    /// Among the keys in `query.range`, finds the key that was created most recently before the revision
    /// `query.created`. Returns `None` if the node refuses the query, as it does for a range with too many keys. The caller
    /// must then list the keys.
    pub(super) fn predecessor<'a>(
        &'a self,
        query: &'a PredecessorQuery,
        options: ReadOptions,
    ) -> Reading<'a, Option<Predecessor>> {
        match self {
            Self::Node(node) => Box::pin(node.predecessor(query, options)),
            Self::Client(client) => Box::pin(client.predecessor(query, options)),
        }
    }

    /// Waits until the node is as current as `options` demand. The watch of a client reads its snapshot linearizably.
    pub(super) fn catch_up(&self, options: ReadOptions) -> Reading<'_, ()> {
        match self {
            Self::Node(node) => Box::pin(node.catch_up(options)),
            Self::Client(_) => Box::pin(std::future::ready(Ok(()))),
        }
    }

    pub(super) fn watch(
        &self,
        range: KeyRange,
        from: WatchFrom,
        timeout: Duration,
    ) -> Result<Box<dyn Updates>, ReadError> {
        match self {
            Self::Node(node) => node.for_read()?.watch(range, from),
            Self::Client(client) => Ok(Box::new(client.within(timeout).watch_kv(range, from))),
        }
    }
}
