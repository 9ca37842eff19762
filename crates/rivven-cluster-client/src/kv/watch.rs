//! [`KvWatch`]: watches keys through the node of this process, or as a remote client.

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{FutureExt as _, Stream, future::BoxFuture};
use rivven_cluster_metadata::machine::ClusterState;
use rivven_raft_client::{KvClientWatch, KvUpdate, KvWatchError};

use crate::stream::{Polled, Source};

/// Watch on keys of the map. From [`Kv::watch`](crate::Kv::watch).
///
/// Updates are not buffered, and no lock is held between calls. A watch that falls behind the history ends with
/// [`KvWatchError::Compacted`].
///
/// As a `Stream`, it yields the results of [`Self::next`], and ends after an error other than [`KvWatchError::Lost`].
#[derive(Debug)]
pub struct KvWatch {
    updates: Polled<Boxed>,
    /// [`Self::next_revision`] when the stream began to wait.
    polled_at: Option<u64>,
}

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

/// Hides the lifetime of the trait object, with which the compiler cannot prove that futures are `Send`.
#[derive(Debug)]
struct Boxed(Box<dyn Updates>);

impl Source for Boxed {
    type Item = Result<KvUpdate, KvWatchError>;

    fn next_item(&mut self) -> BoxFuture<'_, Self::Item> {
        self.0.next()
    }

    fn is_last(item: &Self::Item) -> bool {
        !matches!(item, Ok(_) | Err(KvWatchError::Lost { .. }))
    }
}

impl KvWatch {
    pub(super) fn new(updates: Box<dyn Updates>) -> Self {
        Self {
            updates: Polled::new(Boxed(updates)),
            polled_at: None,
        }
    }

    /// Waits for the next update.
    ///
    /// Cancel safety: a dropped future loses no update.
    ///
    /// # Errors
    /// The watch has ended; further calls return the same error. Exception: after [`KvWatchError::Lost`], which tells
    /// that the node is cut off or that a client finds no node with a quorum, the next call resumes the watch.
    pub async fn next(&mut self) -> Result<KvUpdate, KvWatchError> {
        self.updates.next().await
    }

    /// Revision at which another watch can continue; `None` until the whole snapshot was delivered. It also advances
    /// while no key of the range changes.
    #[must_use]
    pub fn next_revision(&self) -> Option<u64> {
        let idle = self.updates.idle();
        idle.map_or(self.polled_at, |updates| updates.0.next_revision())
    }
}

impl Stream for KvWatch {
    type Item = Result<KvUpdate, KvWatchError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.polled_at = self.next_revision();
        self.updates.poll_next(cx)
    }
}
