//! [`Cluster::call_leader`].

use std::time::Duration;

use rivven_cluster_client::{
    LeaderError,
    client::call_leader::{Retry, not_called},
};
use rivven_partition::{PartitionMap, TopicId};
use rivven_transport::{CallCtx, CallError, Method};
use tokio::time::{sleep, timeout};

use crate::Cluster;

impl Cluster {
    /// Calls method `M` of the node that leads a partition, which may be this one, by the rules of
    /// [`Client::call_leader`](crate::Client::call_leader). The request is executed at most once.
    ///
    /// Cancel safety: if the future is dropped, the leader may have acted.
    ///
    /// # Errors
    /// [`CallError`] of the last attempt; its [`outcome`](CallError::outcome) says whether a leader may have acted.
    /// Topics that this node has not heard of yet are rejected with `unknown-topic`.
    pub async fn call_leader<M: Method>(
        &self,
        topic: &str,
        partition: u32,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        self.call_leader_with_grace::<M>(topic, partition, request, ctx, Retry::REPLACED_GRACE)
            .await
    }

    /// Like [`Self::call_leader`], with the `grace` of
    /// [`Client::call_leader_with_grace`](crate::Client::call_leader_with_grace).
    ///
    /// # Errors
    /// As [`Self::call_leader`].
    pub async fn call_leader_with_grace<M: Method>(
        &self,
        topic: &str,
        partition: u32,
        request: &M::Request,
        ctx: CallCtx,
        grace: Duration,
    ) -> Result<M::Response, CallError> {
        let partitions = self.partitions();
        let id_in = |map: &PartitionMap| -> Option<TopicId> { Some(map.topic(topic)?.get().id) };
        let id = id_in(&partitions.assignments());
        let mut retry = Retry::until(ctx.deadline);
        loop {
            let leader = partitions.leader(topic, partition);
            let until_other = async || {
                let mut watch = partitions.watch();
                while partitions.leader(topic, partition) == leader {
                    watch.changed().await;
                }
            };
            let error = match leader.clone() {
                Ok(known) => {
                    let node = known.node;
                    let replaced = async {
                        until_other().await;
                        sleep(grace).await;
                        format!("node {node} was replaced as the leader of the partition")
                    };
                    tokio::select! {
                        biased;
                        answer = self.call::<M>(node, request, ctx) => match answer {
                            Err(error) if Retry::allows::<M>(&error, request) => error,
                            answer => return answer,
                        },
                        cause = replaced => return Err(CallError::MaybeExecuted { node, cause }),
                    }
                }
                Err(error @ LeaderError::Leaderless { .. }) => not_called(error),
                Err(error) => return Err(not_called(error)),
            };
            let Some(pause) = retry.next_pause().filter(|_| !self.0.tasks.is_aborted()) else {
                return Err(error);
            };
            let _ = timeout(pause, until_other()).await;
            if id_in(&partitions.assignments()) != id {
                let topic = topic.to_owned();
                return Err(not_called(LeaderError::UnknownTopic { topic }));
            }
        }
    }
}
