//! Defragmentation of the keys of a running node, for `Cluster::return_memory`.

use std::sync::Arc;

use rivven_raft_proto::StateMachine;
use tokio::sync::oneshot;

use super::RaftNode;

impl<S: StateMachine> RaftNode<S> {
    /// Completes when the state has freed much memory since the last completion. For one task only. Cancel safe.
    #[doc(hidden)]
    pub async fn memory_freed(&self) {
        self.inner().shared.growth().memory_freed().await;
    }

    /// Moves the keys to fewer pages, while entries are applied. Stops early if the future is dropped, the node
    /// stops, or `has_room`, which may block, is false.
    #[doc(hidden)]
    pub async fn defragment(&self, has_room: impl Fn() -> bool + Send + 'static) {
        let (caller, _waiting) = oneshot::channel::<()>();
        let (shared, source) = (Arc::clone(&self.inner().shared), Arc::clone(&self.inner().source));
        let work = move || {
            shared.defragment(&|| !caller.is_closed() && source.stop_reason().is_none() && has_room())
        };
        // The keys are complete after every step, however the work ends.
        let _ = self.inner().scope.group().blocking(work).await;
    }
}
