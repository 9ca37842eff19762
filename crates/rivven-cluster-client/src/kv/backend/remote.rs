//! [`Remote`]: the key-value backend that uses a client. Writes go to the leader, and reads to any node.

use std::time::Duration;

use rivven_cluster_metadata::{
    machine::{ClusterState, OpResponse},
    op::Op,
};
use rivven_kv::{
    KeyRange, KvEntry, KvLease, LeaseId, Refusal,
    internal::{ListAnswer, ListQuery, Predecessor, PredecessorQuery},
};
use rivven_raft_client::{Client, ProposeOptions, Read};
use rivven_types::{codes, internal::encoding};

use crate::{
    ReadError, WriteError,
    kv::{
        listing::{KvListing, Values},
        read_options::ReadOptions,
    },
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
        values: Values,
        options: ReadOptions,
    ) -> Result<KvListing, ReadError> {
        let limit = u64::try_from(limit).unwrap_or(u64::MAX);
        if values == Values::Omitted {
            let range = range.clone();
            let query = ListQuery::Keys {
                range,
                limit,
                revision,
            };
            match self.list(&query, options).await {
                Ok(ListAnswer::Keys(page)) => return Ok(KvListing::of_page(page?)),
                // A node of release 0.1.5 lists keys only with their values.
                Err(error) if error.code() == codes::MALFORMED_REQUEST => {}
                Err(error) => return Err(error),
                Ok(ListAnswer::Leases { .. } | ListAnswer::LeaseKeys(_)) => return Err(not_understood()),
            }
        }
        let client = self.within(options.timeout);
        let page = client.range(range.clone(), limit, revision, options.consistency);
        Ok(KvListing::of_page(page.await?.value).with(values))
    }

    pub(super) async fn list(
        &self,
        query: &ListQuery,
        options: ReadOptions,
    ) -> Result<ListAnswer, ReadError> {
        let answer = self
            .client
            .query(options.consistency, query.encode(), options.timeout);
        match answer.await {
            Ok(answer) => encoding::from_bytes(&answer.value).map_err(|_| not_understood()),
            Err(rivven_raft_client::ReadError::Refused(refusal))
                if refusal.code() == codes::MALFORMED_REQUEST =>
            {
                Err(not_understood())
            }
            Err(error) => Err(error.into()),
        }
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

/// Error for a [`ListQuery`] that the node does not know, or for an answer that does not match it.
pub(in crate::kv) fn not_understood() -> ReadError {
    let message = "the node runs a release that cannot give this list; upgrade every member";
    rivven_raft_client::ReadError::Refused(Refusal::new(codes::MALFORMED_REQUEST, message)).into()
}
