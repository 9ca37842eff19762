//! [`KvWatch`]: watches keys through the node of this process, or as a remote client.

use futures_util::FutureExt as _;
use rivven_raft::{KvClientWatch, KvUpdate, KvWatchError};

use crate::state::ClusterState;

/// Watch on keys of the map. From [`Kv::watch`](crate::Kv::watch).
///
/// Updates are not buffered, and no lock is held between calls. A watch that falls behind the history ends with
/// [`KvWatchError::Compacted`].
#[derive(Debug)]
pub struct KvWatch(pub(super) Watch);

#[derive(Debug)]
pub(super) enum Watch {
    Node(Box<rivven_raft::KvWatch<ClusterState>>),
    Client(Box<KvClientWatch<ClusterState>>),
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
        match &mut self.0 {
            Watch::Node(watch) => watch.next().boxed().await,
            Watch::Client(watch) => watch.next().boxed().await,
        }
    }

    /// Revision at which another watch can continue; `None` until the whole snapshot was delivered. It also advances
    /// while no key of the range changes.
    #[must_use]
    pub fn next_revision(&self) -> Option<u64> {
        match &self.0 {
            Watch::Node(watch) => watch.next_revision(),
            Watch::Client(watch) => watch.next_revision(),
        }
    }
}
