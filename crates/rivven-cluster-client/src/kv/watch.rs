//! [`KvWatch`]: watches keys through the node of this process, or as a remote client.

use std::fmt;

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_metadata::machine::ClusterState;
use rivven_raft_client::KvClientWatch;
use rivven_raft_client::{KvUpdate, KvWatchError};

/// Watch on keys of the map. From [`Kv::watch`](crate::Kv::watch).
///
/// Updates are not buffered, and no lock is held between calls. A watch that falls behind the history ends with
/// [`KvWatchError::Compacted`].
#[derive(Debug)]
pub struct KvWatch(pub(super) Box<dyn Updates>);

/// Source of the updates of a [`KvWatch`]: the node in this process, or a remote one.
pub trait Updates: fmt::Debug + Send + Sync {
    /// See [`KvWatch::next`].
    fn next(&mut self) -> BoxFuture<'_, Result<KvUpdate, KvWatchError>>;

    /// See [`KvWatch::next_revision`].
    fn next_revision(&self) -> Option<u64>;
}

impl Updates for KvClientWatch<ClusterState> {
    fn next(&mut self) -> BoxFuture<'_, Result<KvUpdate, KvWatchError>> {
        Self::next(self).boxed()
    }

    fn next_revision(&self) -> Option<u64> {
        Self::next_revision(self)
    }
}

impl KvWatch {
    /// Waits for the next update.
    ///
    /// Cancel safety: a dropped future loses no update.
    ///
    /// # Errors
    /// The watch has ended; further calls return the same error. Exception: after [`KvWatchError::Lost`], which tells
    /// that the node is cut off or that a client finds no node with a quorum, the next call resumes the watch.
    pub async fn next(&mut self) -> Result<KvUpdate, KvWatchError> {
        self.0.next().await
    }

    /// Revision at which another watch can continue; `None` until the whole snapshot was delivered. It also advances
    /// while no key of the range changes.
    #[must_use]
    pub fn next_revision(&self) -> Option<u64> {
        self.0.next_revision()
    }
}
