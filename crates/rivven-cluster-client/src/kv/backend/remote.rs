//! [`Remote`]: the key-value backend that uses a client. Writes go to the leader, and reads to any node.

use std::time::Duration;

use rivven_cluster_metadata::{
    machine::{ClusterState, OpResponse},
    op::Op,
};
use rivven_kv::{
    KeyRange, KvEntry, KvLease, LeaseId,
    internal::{Predecessor, PredecessorQuery},
};
use rivven_raft_client::{Client, ProposeOptions, Read};
use rivven_types::internal::encoding;

use crate::{
    ReadError, WriteError,
    kv::{listing::KvListing, read_options::ReadOptions},
};

#[derive(Debug)]
pub(crate) struct Remote {
    pub(crate) client: Client<ClusterState>,
}

impl Remote {
    pub(super) fn within(&self, timeout: Duration) -> Client<ClusterState> {
        self.client.clone().with_timeout(timeout)
    }

    pub(super) async fn propose(&self, op: Op, options: ProposeOptions) -> Result<OpResponse, WriteError> {
        let response = self.client.propose_with(op.into(), options).await?;
        response.only().map_err(|other| WriteError::unexpected(&other))
    }

    pub(super) async fn get(
        &self,
        key: &str,
        options: ReadOptions,
    ) -> Result<Read<Option<KvEntry>>, ReadError> {
        Ok(self.within(options.timeout).get(key, options.consistency).await?)
    }

    pub(super) async fn page(
        &self,
        range: &KeyRange,
        revision: Option<u64>,
        limit: usize,
        options: ReadOptions,
    ) -> Result<KvListing, ReadError> {
        let limit = u64::try_from(limit).unwrap_or(u64::MAX);
        let client = self.within(options.timeout);
        let page = client.range(range.clone(), limit, revision, options.consistency);
        let page = page.await?.value;
        Ok(KvListing {
            revision: page.revision,
            entries: page.entries,
            more: page.more,
        })
    }

    pub(super) async fn lease(
        &self,
        lease: LeaseId,
        options: ReadOptions,
    ) -> Result<Option<KvLease>, ReadError> {
        let client = self.within(options.timeout);
        Ok(client.lease(lease, options.consistency).await?.value)
    }

    pub(super) async fn predecessor(
        &self,
        query: &PredecessorQuery,
        options: ReadOptions,
    ) -> Result<Option<Predecessor>, ReadError> {
        let answer = self
            .client
            .query(options.consistency, query.encode(), options.timeout);
        match answer.await {
            Ok(answer) => Ok(encoding::from_bytes(&answer.value).ok()),
            Err(rivven_raft_client::ReadError::Refused(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
