//! [`Local`]: the key-value backend that uses the node of this process.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::BoxFuture;
use rivven_cluster_metadata::{
    machine::{ClusterState, OpResponse},
    op::Op,
};
use rivven_kv::{
    KeyRange, KvEntry, KvLease, LeaseId,
    internal::{Predecessor, PredecessorQuery},
};
use rivven_raft_client::{ProposeOptions, session::Submitter};
use rivven_raft_client::{Read, WatchFrom};
use rivven_transport::identity::Principal;

use super::{Backend, ReadOptions, Reading};
use crate::{
    ReadError, WriteError,
    kv::{listing::KvListing, node::KvNode, watch::Updates},
};

/// Backend that uses the node of this process. Holding the backend does not keep the node running.
#[derive(Debug)]
pub(crate) struct Local(pub(crate) Weak<dyn KvNode>);

impl Local {
    fn for_write(&self) -> Result<Arc<dyn KvNode>, WriteError> {
        self.0.upgrade().ok_or_else(WriteError::dropped)
    }

    fn for_read(&self) -> Result<Arc<dyn KvNode>, ReadError> {
        self.0.upgrade().ok_or_else(ReadError::dropped)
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
}

impl Backend for Local {
    fn propose(&self, op: Op, options: ProposeOptions) -> BoxFuture<'_, Result<OpResponse, WriteError>> {
        Box::pin(async move { self.for_write()?.propose(op, options).await })
    }

    fn submitter(&self, timeout: Duration) -> Result<Submitter, WriteError> {
        self.for_write()?.submitter(timeout)
    }

    fn get<'a>(&'a self, key: &'a str, options: ReadOptions) -> Reading<'a, Read<Option<KvEntry>>> {
        Box::pin(self.read(options, move |state| state.kv.get(key).cloned()))
    }

    fn page<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: Option<u64>,
        limit: usize,
        options: ReadOptions,
    ) -> Reading<'a, KvListing> {
        Box::pin(async move {
            // Lock the state only to clone the map. The clone is cheap, because it shares the map's contents.
            let clone = |state: &ClusterState| {
                let kept = revision.and_then(|at| self.0.upgrade()?.kept_store(&state.kv, at));
                kept.unwrap_or_else(|| state.kv.clone())
            };
            let kv = self.read(options, clone).await?.value;
            let revision = revision.unwrap_or(kv.revision());
            let mut left = kv.range_at(range, revision)?;
            let owned = |(key, entry): (&str, &KvEntry)| (key.to_owned(), entry.clone());
            Ok(KvListing {
                revision,
                entries: left.by_ref().take(limit).map(owned).collect(),
                more: left.next().is_some(),
            })
        })
    }

    fn lease(&self, lease: LeaseId, options: ReadOptions) -> Reading<'_, Option<KvLease>> {
        Box::pin(async move {
            let knows_owners = self.for_read()?.knows_owners();
            let restricted =
                Principal::current().filter(|caller| knows_owners && caller.access.keys().is_some());
            let read = |state: &ClusterState| {
                let check = |caller: &Arc<Principal>| state.kv.check_lease_owner(&caller.name, lease);
                restricted
                    .iter()
                    .try_for_each(check)
                    .map(|()| state.kv.lease(lease))
            };
            let found = self.read(options, read).await?.value;
            Ok(found.map_err(rivven_raft_client::ReadError::Refused)?)
        })
    }

    fn predecessor<'a>(
        &'a self,
        query: &'a PredecessorQuery,
        options: ReadOptions,
    ) -> Reading<'a, Option<Predecessor>> {
        Box::pin(async move {
            let answer = self.read(options, |state| query.answer(&state.kv)).await?;
            Ok(answer.value.ok())
        })
    }

    fn watch(&self, range: KeyRange, from: WatchFrom, _: Duration) -> Result<Box<dyn Updates>, ReadError> {
        self.for_read()?.watch(range, from)
    }
}
