//! Writes and reads of [`Kv`] on the local node.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_client::{
    Kv, ReadError, WriteError,
    kv::{Guards, KvNode, Submitter, Updates},
};
use rivven_cluster_metadata::{
    machine::{ClusterState, OpResponse},
    op::Op,
};
use rivven_raft::{
    Consistency,
    keys::{KeyRange, KvStore, KvUpdate, KvWatch, KvWatchError, WatchFrom},
    sessions::ProposeOptions,
};
use rivven_transport::identity::Rights;

use super::RaftHandle;

impl RaftHandle {
    /// Time limit of a request to this node, unless the caller sets another.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

    /// Handle to the keys, which does not keep the node alive.
    pub fn kv(self: &Arc<Self>, guards: &Guards) -> Kv {
        guards.kv(Arc::<Self>::downgrade(self), Self::DEFAULT_TIMEOUT)
    }
}

impl KvNode for RaftHandle {
    fn propose(&self, op: Op, options: ProposeOptions) -> BoxFuture<'_, Result<OpResponse, WriteError>> {
        Self::propose(self, op, options).boxed()
    }

    fn read<'a>(
        &'a self,
        consistency: Consistency,
        timeout: Duration,
        read: &'a mut (dyn FnMut(&ClusterState) + Send),
    ) -> BoxFuture<'a, Result<Option<u64>, ReadError>> {
        async move { Ok(Self::read(self, consistency, timeout, read).await?.applied_index) }.boxed()
    }

    fn on_behalf_of(&self, rights: Rights) -> Arc<dyn KvNode> {
        Self::on_behalf_of(self, rights)
    }

    fn kept_store(&self, store: &KvStore, revision: u64) -> Option<KvStore> {
        self.get()?.kept_store(store, revision)
    }

    fn watch(&self, range: KeyRange, from: WatchFrom) -> Result<Box<dyn Updates>, ReadError> {
        let raft = self.running().map_err(|cause| ReadError::NotReady { cause })?;
        Ok(Box::new(LocalWatch(raft.watch_kv(range, from))))
    }

    fn submitter(&self, timeout: Duration) -> Result<Submitter, WriteError> {
        let raft = self.running().map_err(|cause| WriteError::NotReady { cause })?;
        let running = self.writes.begin().ok_or_else(|| WriteError::NotReady {
            cause: self.context.waiting_for(),
        })?;
        Ok(raft.submitter(timeout).holding(running))
    }
}

#[derive(Debug)]
struct LocalWatch(KvWatch<ClusterState>);

impl Updates for LocalWatch {
    fn next(&mut self) -> BoxFuture<'_, Result<KvUpdate, KvWatchError>> {
        self.0.next().boxed()
    }

    fn next_revision(&self) -> Option<u64> {
        self.0.next_revision()
    }
}
