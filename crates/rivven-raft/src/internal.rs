//! Parts for the crates of `rivven-cluster`. They may change in any release.

mod attached;

use std::{sync::Arc, time::Duration};

use rivven_kv::{KvStore, Refusal};
use rivven_raft_client::session::Submitter;
use rivven_raft_proto::StateMachine;
use tokio::{sync::oneshot, time::Instant};

use crate::RaftNode;

pub use self::attached::{Attach, GroupControl, GroupMembers, MemberEdit, create_log};
pub use crate::service::lost_entries::KEEPS_ENTRIES;
pub use crate::{
    backup::attachments::{Attachment, WithAttachments, restored_path, service_attachment},
    state::applied::Consumer,
};
pub use crate::{core::network::heartbeat::skipped_heartbeats, node::membership::contacts::ask_in_turn};

/// Parts of a [`RaftNode`] that only `rivven-cluster` uses.
pub trait ClusterHooks {
    /// Submitter of the commands of sessions, with a time limit for each.
    fn submitter(&self, timeout: Duration) -> Submitter;

    /// Makes the node refuse programs because of its history, or serve again with `None`. The message is the rest of a
    /// sentence about the node.
    fn set_abandoned(&self, cause: Option<Refusal>);

    /// Number of members that count towards their limit, as of the last batch of entries that this node has applied.
    fn member_count(&self) -> usize;

    /// Store that was kept for a listing at `revision`, if the current `store` has dropped it.
    fn kept_store(&self, store: &KvStore, revision: u64) -> Option<KvStore>;

    /// Completes when the state has freed much memory since the last completion. For one task only. Cancel safe.
    fn memory_freed(&self) -> impl Future<Output = ()> + Send;

    /// Moves the keys to fewer pages, while entries are applied. Stops early if the future is dropped, the node
    /// stops, or `has_room`, which may block, is false.
    fn defragment(&self, has_room: impl Fn() -> bool + Send + 'static) -> impl Future<Output = ()> + Send;
}

impl<S: StateMachine> ClusterHooks for RaftNode<S> {
    fn submitter(&self, timeout: Duration) -> Submitter {
        Submitter::new(self.owner().clone(), timeout)
    }

    fn set_abandoned(&self, cause: Option<Refusal>) {
        self.inner().abandoned.set(cause);
    }

    fn member_count(&self) -> usize {
        self.inner().shared.numbers().members
    }

    fn kept_store(&self, store: &KvStore, revision: u64) -> Option<KvStore> {
        let listings = &self.inner().shared.readers.listings;
        listings.source_at(store, revision, Instant::now())
    }

    async fn memory_freed(&self) {
        self.inner().shared.growth().memory_freed().await;
    }

    async fn defragment(&self, has_room: impl Fn() -> bool + Send + 'static) {
        let (caller, _waiting) = oneshot::channel::<()>();
        let shared = Arc::clone(&self.inner().shared);
        let source = Arc::clone(&self.inner().source);
        let work = move || {
            shared.defragment(&|| !caller.is_closed() && source.stop_reason().is_none() && has_room())
        };
        // The keys are complete after every step, however the work ends.
        let _ = self.inner().scope.group().blocking(work).await;
    }
}
