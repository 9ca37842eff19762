//! Methods of a node that only the other crates of `rivven-cluster` use. They may change in any release.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use rivven_kv::{KvStore, Refusal};
use rivven_raft_client::session::Submitter;
use rivven_raft_client::{ReadError, StateMachine};
use rivven_types::NodeId;
use tokio::{sync::oneshot, time::Instant};

use crate::{RaftNode, node::read_request::Proof};

#[doc(hidden)]
impl<S: StateMachine> RaftNode<S> {
    /// Returns a `Submitter`, through which client sessions propose their commands. `timeout` applies to each command.
    #[must_use]
    pub fn submitter(&self, timeout: Duration) -> Submitter {
        Submitter::new(Arc::new(self.handle.clone()), timeout)
    }

    /// If `cause` is `Some`, marks this node's log as abandoned: the log must not be continued, so the node refuses the
    /// requests of applications. If `cause` is `None`, the node serves requests again.
    ///
    /// The message of `cause` is printed after the words "node N", and must complete that sentence.
    pub fn set_abandoned(&self, cause: Option<Refusal>) {
        self.inner().abandoned.set(cause);
    }

    /// Keeps relaying while clients have no connection to another member, and then takes no more proposals of other
    /// processes. Call it in a shutdown, after the transfer of leadership. Returns warnings.
    pub async fn see_off_clients(&self) -> Vec<String> {
        let node = self.inner();
        // An election leaves a node without a leader only for a moment, and its clients wait for the result here.
        let has_leader = || node.stop_reason().is_none() && node.no_quorum().is_none();
        node.departure.run(has_leader).await
    }

    /// Like [`Self::read_barrier`], but asks the leader only once. For a loop that sets its own pace.
    ///
    /// # Errors
    /// Like [`Self::read`].
    pub async fn read_barrier_once(&self, within: Duration) -> Result<(), ReadError> {
        self.inner().abandoned.check_read()?;
        self.inner().barrier_once(Proof::Round, within).await
    }

    /// Like [`Self::catch_up`], but asks the leader only once. For a loop that sets its own pace.
    ///
    /// # Errors
    /// Like [`Self::read`].
    pub async fn catch_up_once(&self, within: Duration) -> Result<(), ReadError> {
        self.inner().barrier_once(Proof::Recent, within).await
    }

    /// Number of members that count towards the cluster's member limit. The number is updated after each batch of
    /// entries that this node applies.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.inner().shared.numbers().members
    }

    /// Whether the replicated state admits only named nodes, by the entries that this node has applied.
    pub async fn requires_names(&self) -> bool {
        let shared = &self.inner().shared;
        shared.read_system(|system| system.members.requires_names()).await
    }

    /// Names `nodes` and all members in the replicated state, which admits no other node from then on. Does nothing
    /// unless this node leads, and the feature level allows it. Safe to repeat.
    pub async fn name_nodes(&self, nodes: BTreeSet<NodeId>) {
        self.inner().driver.name(nodes).await;
    }

    /// Lets a paged listing of keys read all its pages at `revision`, even if keys change between the pages.
    ///
    /// - If the live `store` can still be read at `revision`, returns `None`. The call may save a copy of `store` for
    ///   the later pages.
    /// - Otherwise returns a copy that an earlier call has saved, or `None` if no saved copy has `revision`.
    #[must_use]
    pub fn kept_store(&self, store: &KvStore, revision: u64) -> Option<KvStore> {
        let kept = &self.inner().shared.readers.kept;
        kept.source_at(store, revision, Instant::now())
    }

    /// Completes when the state has freed a large amount of memory since this method last completed. Only one task may
    /// wait for it. Cancel safe.
    pub async fn memory_freed(&self) {
        self.inner().shared.growth().memory_freed().await;
    }

    /// Compacts the keys into fewer memory pages, while the node continues to apply entries.
    ///
    /// Stops early if the future is dropped, if the node stops, or if `has_room` returns `false`. `has_room` may block.
    pub async fn defragment(&self, has_room: impl Fn() -> bool + Send + 'static) {
        let (caller, _waiting) = oneshot::channel::<()>();
        let shared = Arc::clone(&self.inner().shared);
        let source = Arc::clone(&self.inner().source);
        let work = move || {
            shared.defragment(&|| !caller.is_closed() && source.stop_reason().is_none() && has_room())
        };
        // It does not matter whether the defragmentation has finished. None of its steps changes or removes a key, so
        // it may safely stop at any point.
        let _ = self.inner().scope.group().blocking(work).await;
    }
}
