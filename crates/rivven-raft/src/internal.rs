//! Internal API for the other crates of `rivven-cluster`. It may change in any release.

mod attached;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use rivven_kv::{KvStore, Refusal};
use rivven_raft_client::session::Submitter;
use rivven_raft_client::{ReadError, StateMachine};
use rivven_types::NodeId;
use tokio::{sync::oneshot, time::Instant};

use crate::{RaftNode, node::read_request::Proof};

pub use rivven_raft_client::system::membership::Records;

pub use self::attached::{Attach, GroupControl, GroupMembers, MemberEdit, create_log};
pub use crate::offline::restore::read_backup;
#[cfg(feature = "signed-backups")]
pub use crate::offline::restore::restore_in_place;
pub use crate::{
    backup::attachments::{Attachment, WithAttachments, restored_path, service_attachment},
    snapshots::rate::SnapshotRate,
    state::applied::Consumer,
};
pub use crate::{core::network::heartbeat::skipped_heartbeats, node::membership::contacts::ask_in_turn};

/// Parts of a [`RaftNode`] that only `rivven-cluster` uses.
pub trait ClusterHooks {
    /// Returns a `Submitter`, through which client sessions propose their commands. `timeout` applies to each command.
    fn submitter(&self, timeout: Duration) -> Submitter;

    /// If `cause` is `Some`, marks this node's log as abandoned: the log must not be continued, so the node refuses the
    /// requests of applications. If `cause` is `None`, the node serves requests again.
    ///
    /// The message of `cause` is printed after the words "node N", and must complete that sentence.
    fn set_abandoned(&self, cause: Option<Refusal>);

    /// Keeps relaying while clients have no connection to another member, and then takes no more proposals of other
    /// processes. Call it in a shutdown, after the transfer of leadership. Returns warnings.
    fn see_off_clients(&self) -> impl Future<Output = Vec<String>> + Send;

    /// Like [`RaftNode::read_barrier`], but asks the leader only once. For a loop that sets its own pace.
    fn read_barrier_once(&self, within: Duration) -> impl Future<Output = Result<(), ReadError>> + Send;

    /// Like [`RaftNode::catch_up`], but asks the leader only once. For a loop that sets its own pace.
    fn catch_up_once(&self, within: Duration) -> impl Future<Output = Result<(), ReadError>> + Send;

    /// Number of members that count towards the cluster's member limit. The number is updated after each batch of
    /// entries that this node applies.
    fn member_count(&self) -> usize;

    /// Whether the replicated state admits only named nodes, by the entries that this node has applied.
    fn requires_names(&self) -> impl Future<Output = bool> + Send;

    /// Names `nodes` and all members in the replicated state, which admits no other node from then on. Does nothing
    /// unless this node leads, and the feature level allows it. Safe to repeat.
    fn name_nodes(&self, nodes: BTreeSet<NodeId>) -> impl Future<Output = ()> + Send;

    /// Lets a paged listing of keys read all its pages at `revision`, even if keys change between the pages.
    ///
    /// - If the live `store` can still be read at `revision`, returns `None`. The call may save a copy of `store` for
    ///   the later pages.
    /// - Otherwise returns a copy that an earlier call has saved, or `None` if no saved copy has `revision`.
    fn kept_store(&self, store: &KvStore, revision: u64) -> Option<KvStore>;

    /// Completes when the state has freed a large amount of memory since this method last completed. Only one task may
    /// wait for it. Cancel safe.
    fn memory_freed(&self) -> impl Future<Output = ()> + Send;

    /// Compacts the keys into fewer memory pages, while the node continues to apply entries.
    ///
    /// Stops early if the future is dropped, if the node stops, or if `has_room` returns `false`. `has_room` may block.
    fn defragment(&self, has_room: impl Fn() -> bool + Send + 'static) -> impl Future<Output = ()> + Send;
}

impl<S: StateMachine> ClusterHooks for RaftNode<S> {
    fn submitter(&self, timeout: Duration) -> Submitter {
        Submitter::new(self.owner().clone(), timeout)
    }

    fn set_abandoned(&self, cause: Option<Refusal>) {
        self.inner().abandoned.set(cause);
    }

    async fn see_off_clients(&self) -> Vec<String> {
        let node = self.inner();
        // An election leaves a node without a leader only for a moment, and its clients wait for the result here.
        let has_leader = || node.stop_reason().is_none() && node.no_quorum().is_none();
        node.departure.run(has_leader).await
    }

    async fn read_barrier_once(&self, within: Duration) -> Result<(), ReadError> {
        self.inner().abandoned.check_read()?;
        self.inner().barrier_once(Proof::Round, within).await
    }

    async fn catch_up_once(&self, within: Duration) -> Result<(), ReadError> {
        self.inner().barrier_once(Proof::Recent, within).await
    }

    fn member_count(&self) -> usize {
        self.inner().shared.numbers().members
    }

    async fn requires_names(&self) -> bool {
        let shared = &self.inner().shared;
        shared.read_system(|system| system.members.requires_names()).await
    }

    async fn name_nodes(&self, nodes: BTreeSet<NodeId>) {
        self.inner().driver.name(nodes).await;
    }

    fn kept_store(&self, store: &KvStore, revision: u64) -> Option<KvStore> {
        let kept = &self.inner().shared.readers.kept;
        kept.source_at(store, revision, Instant::now())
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
        // It does not matter whether the defragmentation has finished. None of its steps changes or removes a key, so
        // it may safely stop at any point.
        let _ = self.inner().scope.group().blocking(work).await;
    }
}
