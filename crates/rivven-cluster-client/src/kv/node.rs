//! [`KvNode`]: the node in this process, as [`Kv`](super::Kv) uses it.

use std::{fmt, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use rivven_cluster_metadata::{
    machine::{ClusterState, OpResponse},
    op::Op,
};
use rivven_kv::{KeyRange, KvStore};
use rivven_raft_client::{Consistency, ProposeOptions, WatchFrom, session::Submitter};
use rivven_transport::identity::Rights;

use super::watch::Updates;
use crate::{ReadError, WriteError};

/// Node in this process that writes and reads for a [`Kv`](super::Kv), whose methods describe the errors.
pub trait KvNode: fmt::Debug + Send + Sync {
    /// Replicates `op`, and returns its response.
    fn propose(&self, op: Op, options: ProposeOptions) -> BoxFuture<'_, Result<OpResponse, WriteError>>;

    /// Calls `read` once with the state, and returns the index of the last entry applied to it.
    fn read<'a>(
        &'a self,
        consistency: Consistency,
        timeout: Duration,
        read: &'a mut (dyn FnMut(&ClusterState) + Send),
    ) -> BoxFuture<'a, Result<Option<u64>, ReadError>>;

    /// Keeps `revision` readable for further pages. Returns the kept store once the current `store` has dropped it.
    fn kept_store(&self, store: &KvStore, revision: u64) -> Option<KvStore>;

    /// The same node, acting for a caller with `rights`.
    fn on_behalf_of(&self, rights: Rights) -> Arc<dyn KvNode>;

    /// Watches the keys in `range`.
    fn watch(&self, range: KeyRange, from: WatchFrom) -> Result<Box<dyn Updates>, ReadError>;

    /// Submitter of requests about sessions, each with this time limit.
    fn submitter(&self, timeout: Duration) -> Result<Submitter, WriteError>;
}
