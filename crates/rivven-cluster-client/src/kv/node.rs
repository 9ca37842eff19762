//! [`KvNode`]: the node in this process, as [`Kv`](super::Kv) uses it.

use std::{fmt, time::Duration};

use futures_util::future::BoxFuture;
use rivven_kv::KeyRange;
use rivven_raft_client::ProposeOptions;
use rivven_raft_proto::{Consistency, SessionId, WatchFrom};

use super::watch::Updates;
use crate::{
    ReadError, WriteError,
    state::{ClusterState, Op, OpResponse},
};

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

    /// Watches the keys in `range`.
    fn watch(&self, range: KeyRange, from: WatchFrom) -> Result<Box<dyn Updates>, ReadError>;

    /// Opens a session that expires when it was not used for `ttl`.
    fn open_session(&self, ttl: Duration) -> BoxFuture<'_, Result<SessionId, WriteError>>;

    /// Restarts the time to live of a session.
    fn renew_session(&self, session: SessionId) -> BoxFuture<'_, Result<(), WriteError>>;

    /// Closes a session.
    fn close_session(&self, session: SessionId) -> BoxFuture<'_, Result<(), WriteError>>;
}
