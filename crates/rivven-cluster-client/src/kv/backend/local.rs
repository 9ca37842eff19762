//! [`Local`]: the key-value backend that uses the node of this process.

use std::sync::{Arc, Weak};

use rivven_cluster_metadata::{
    machine::{ClusterState, OpResponse},
    op::Op,
};
use rivven_kv::{
    KeyRange, KvEntry, KvLease, LeaseId,
    internal::{ListAnswer, ListQuery, Predecessor, PredecessorQuery, RestrictedReader},
};
use rivven_raft_client::{ProposeOptions, Read};
use rivven_transport::identity::Rights;

use crate::{
    ReadError, WriteError,
    kv::{
        listing::{KvListing, Values},
        node::KvNode,
        read_options::ReadOptions,
    },
};

/// Backend that uses the node of this process. Holding the backend does not keep the node running.
#[derive(Debug)]
pub(crate) struct Local {
    pub(crate) node: Weak<dyn KvNode>,
    /// Caller for which the node acts.
    pub(crate) rights: Rights,
}

impl Local {
    fn node(&self) -> Option<Arc<dyn KvNode>> {
        let node = self.node.upgrade()?;
        Some(match self.rights.sender() {
            Some(_) => node.on_behalf_of(self.rights.clone()),
            None => node,
        })
    }

    pub(super) fn for_write(&self) -> Result<Arc<dyn KvNode>, WriteError> {
        self.node().ok_or_else(WriteError::dropped)
    }

    pub(super) fn for_read(&self) -> Result<Arc<dyn KvNode>, ReadError> {
        self.node().ok_or_else(ReadError::dropped)
    }

    /// Calls `read` with the state of the node.
    async fn read<T: Send>(
        &self,
        options: ReadOptions,
        read: impl Fn(&ClusterState) -> T + Sync,
    ) -> Result<Read<T>, ReadError> {
        let node = self.for_read()?;
        let mut value = None;
        let mut keep = |state: &ClusterState| value = Some(read(state));
        let applied_index = node.read(options.consistency, options.timeout, &mut keep).await?;
        Ok(Read::new(value.ok_or_else(ReadError::dropped)?, applied_index))
    }

    pub(super) async fn catch_up(&self, options: ReadOptions) -> Result<(), ReadError> {
        self.read(options, |_| ()).await.map(drop)
    }

    pub(super) async fn propose(&self, op: Op, options: ProposeOptions) -> Result<OpResponse, WriteError> {
        self.for_write()?.propose(op, options).await
    }

    pub(super) async fn get(
        &self,
        key: &str,
        options: ReadOptions,
    ) -> Result<Read<Option<KvEntry>>, ReadError> {
        self.read(options, |state| state.kv.get(key).cloned()).await
    }

    pub(super) async fn page(
        &self,
        range: &KeyRange,
        revision: Option<u64>,
        limit: usize,
        values: Values,
        options: ReadOptions,
    ) -> Result<KvListing, ReadError> {
        // Lock the state only to clone the map. The clone is cheap, because it shares the map's contents.
        let clone = |state: &ClusterState| {
            let kept = revision.and_then(|at| self.node()?.kept_store(&state.kv, at));
            kept.unwrap_or_else(|| state.kv.clone())
        };
        let kv = self.read(options, clone).await?.value;
        let revision = revision.unwrap_or(kv.revision());
        let mut left = kv.range_at(range, revision)?;
        let owned = |(key, entry): (&str, &KvEntry)| (key.to_owned(), entry.clone());
        let listing = KvListing {
            revision,
            entries: left.by_ref().take(limit).map(owned).collect(),
            more: left.next().is_some(),
        };
        Ok(listing.with(values))
    }

    pub(super) async fn list(
        &self,
        query: &ListQuery,
        options: ReadOptions,
    ) -> Result<ListAnswer, ReadError> {
        let reader = self.rights.keys().map(|keys| RestrictedReader {
            name: self.rights.name(),
            prefixes: keys.list().iter().map(|grant| &*grant.prefix).collect(),
        });
        let answer = self.read(options, |state| query.answer(&state.kv, reader.as_ref()));
        Ok(answer
            .await?
            .value
            .map_err(rivven_raft_client::ReadError::Refused)?)
    }

    pub(super) async fn lease(
        &self,
        lease: LeaseId,
        options: ReadOptions,
    ) -> Result<Option<KvLease>, ReadError> {
        let read = |state: &ClusterState| {
            if self.rights.keys().is_some() {
                state.kv.check_lease_owner(self.rights.name(), lease)?;
            }
            Ok(state.kv.lease(lease))
        };
        let found = self.read(options, read).await?.value;
        Ok(found.map_err(rivven_raft_client::ReadError::Refused)?)
    }

    pub(super) async fn predecessor(
        &self,
        query: &PredecessorQuery,
        options: ReadOptions,
    ) -> Result<Option<Predecessor>, ReadError> {
        let answer = self.read(options, |state| query.answer(&state.kv)).await?;
        Ok(answer.value.ok())
    }
}
