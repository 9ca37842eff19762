//! [`Remote`]: the key-value backend that uses a client. Writes go to the leader, and reads to any node.

use std::time::Duration;

use futures_util::future::BoxFuture;
use rivven_cluster_metadata::{
    machine::{ClusterState, OpResponse},
    op::Op,
};
use rivven_kv::{
    KeyRange, KvEntry, KvLease, LeaseId,
    internal::{Predecessor, PredecessorQuery},
};
use rivven_raft_client::{Client, ProposeOptions, session::Submitter};
use rivven_raft_client::{Read, StateMachine as _, WatchFrom};
use rivven_types::internal::encoding;

use super::{Backend, ReadOptions, Reading};
use crate::{
    ReadError, WriteError,
    kv::{listing::KvListing, watch::Updates},
};

#[derive(Debug)]
pub(crate) struct Remote {
    pub(crate) client: Client<ClusterState>,
    /// Whether a write without an id gets a session of its own.
    pub(crate) is_exactly_once: bool,
}

impl Remote {
    fn within(&self, timeout: Duration) -> Client<ClusterState> {
        self.client.clone().with_timeout(timeout)
    }
}

impl Backend for Remote {
    fn propose(&self, op: Op, options: ProposeOptions) -> BoxFuture<'_, Result<OpResponse, WriteError>> {
        Box::pin(async move {
            let command = op.into();
            // A renewal is harmless to repeat. Beside the opening of a session, it would wait behind other writes.
            let needs_session =
                self.is_exactly_once && options.id.is_none() && !ClusterState::is_renewal(&command);
            let response = match needs_session {
                true => {
                    self.client
                        .propose_exactly_once(command, options.deadline)
                        .await?
                }
                false => self.client.propose_with(command, options).await?,
            };
            response.only().map_err(|other| WriteError::unexpected(&other))
        })
    }

    fn submitter(&self, timeout: Duration) -> Result<Submitter, WriteError> {
        Ok(Submitter::of_client(&self.client, timeout))
    }

    fn note_lease(&self, ttl: Duration) {
        self.client.note_lease(ttl);
    }

    fn get<'a>(&'a self, key: &'a str, options: ReadOptions) -> Reading<'a, Read<Option<KvEntry>>> {
        Box::pin(async move { Ok(self.within(options.timeout).get(key, options.consistency).await?) })
    }

    fn page<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: Option<u64>,
        limit: usize,
        options: ReadOptions,
    ) -> Reading<'a, KvListing> {
        Box::pin(async move {
            let limit = u64::try_from(limit).unwrap_or(u64::MAX);
            let client = self.within(options.timeout);
            let page = client.range(range.clone(), limit, revision, options.consistency);
            let page = page.await?.value;
            Ok(KvListing {
                revision: page.revision,
                entries: page.entries,
                more: page.more,
            })
        })
    }

    fn lease(&self, lease: LeaseId, options: ReadOptions) -> Reading<'_, Option<KvLease>> {
        Box::pin(async move {
            let client = self.within(options.timeout);
            Ok(client.lease(lease, options.consistency).await?.value)
        })
    }

    fn predecessor<'a>(
        &'a self,
        query: &'a PredecessorQuery,
        options: ReadOptions,
    ) -> Reading<'a, Option<Predecessor>> {
        Box::pin(async move {
            match self
                .client
                .query(options.consistency, query.encode(), options.timeout)
                .await
            {
                Ok(answer) => Ok(encoding::from_bytes(&answer.value).ok()),
                // A node of an older build (commit 210dbfa) does not know this query, and refuses it. `None` tells the
                // caller to list the keys instead.
                Err(rivven_raft_client::ReadError::Refused(_)) => Ok(None),
                Err(error) => Err(error.into()),
            }
        })
    }

    fn watch(
        &self,
        range: KeyRange,
        from: WatchFrom,
        timeout: Duration,
    ) -> Result<Box<dyn Updates>, ReadError> {
        Ok(Box::new(self.within(timeout).watch_kv(range, from)))
    }
}
