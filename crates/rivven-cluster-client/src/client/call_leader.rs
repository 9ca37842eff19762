//! Calls to the leader of a partition, wherever it is.

use std::time::Duration;

use futures_util::FutureExt as _;
use rivven_partition::TopicId;
use rivven_transport::{CallCtx, CallError, Method, Outcome, PeerStatus, Rejection};
use rivven_transport_rpc::{CalledPartition, internal::TransportParts as _};
use tokio::time::{Instant, sleep, timeout};

use super::{Client, LeaderWatch};
use crate::{LeaderError, PartitionLeader, Retry, retry::is_temporary_for};

/// Time for which the answer of a replaced leader is still awaited.
pub(crate) const REPLACED_GRACE: Duration = Duration::from_secs(1);

impl Client {
    /// Calls method `M` of the node that leads a partition. The request is executed at most once, unless the method is
    /// [idempotent](Method::IS_IDEMPOTENT).
    ///
    /// Until the deadline, the call waits for a partition without a leader, and is repeated if it certainly had no
    /// effect: the node is unreachable, overloaded, starting or stopping, or the client is at its quota. The node also refuses
    /// the call while `Lead::check` of that partition fails. An error of the handler has an unknown outcome.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use rivven_cluster::{Client, TopicId, transport::{CallCtx, identity::Roles, methods}};
    /// methods! {
    ///     /// Appends a record to a partition, and returns its offset.
    ///     Append = 0x8000, "log.append", Client, 1 << 20 => 16, (TopicId, u32, String) => u64, Roles::ANY;
    /// }
    /// # async fn run(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let request = (client.topic_id("orders").await?, 3, "record".to_owned());
    /// let ctx = CallCtx::timeout(Duration::from_secs(10));
    /// let offset = client.call_leader::<Append>("orders", 3, &request, ctx).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Cancel safety: if the future is dropped, the leader may have acted.
    ///
    /// # Errors
    /// [`CallError`]; its [`outcome`](CallError::outcome) says whether a leader may have acted in any attempt.
    /// That is also the case if the leader is replaced and does not answer within a further second. A [`LeaderError`]
    /// arrives as a rejection with its code, and so does `unknown-topic` if the topic is deleted meanwhile, even if it
    /// is created again.
    pub async fn call_leader<M: Method>(
        &self,
        topic: &str,
        partition: u32,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        self.call_leader_with_grace::<M>(topic, partition, request, ctx, REPLACED_GRACE)
            .await
    }

    /// Calls the leader, and repeats only attempts that certainly had no effect.
    pub(crate) async fn call_leader_at_most_once<M: Method>(
        &self,
        topic: &str,
        partition: u32,
        request: &M::Request,
        ctx: CallCtx,
        grace: Duration,
    ) -> Result<M::Response, CallError> {
        let watch = self.topics.watch_until(topic, ctx.deadline);
        let mut watch = watch.await.map_err(not_called)?;
        let mut retry = Retry::until(ctx.deadline);
        let mut is_fresh = false;
        let id = watch.current().id();
        loop {
            self.topics.check_running().map_err(not_called)?;
            let known = watch.current();
            let leader = known.leader(partition);
            let error = match leader.clone() {
                Ok(_) if known.id().zip(id).is_some_and(|(now, then)| now != then) => {
                    let topic = topic.to_owned();
                    return Err(not_called(LeaderError::UnknownTopic { topic }));
                }
                Ok(leader) => match self
                    .call_at::<M>(&watch, (partition, leader), request, ctx, grace)
                    .boxed()
                    .await
                {
                    Ok(response) => return Ok(response),
                    Err(error) if is_temporary_for::<M>(&error, request) => error,
                    Err(error) => {
                        if error.outcome() == Outcome::Unknown {
                            self.topics.recheck();
                        }
                        return Err(error);
                    }
                },
                Err(error @ LeaderError::Leaderless { .. }) => not_called(error),
                Err(error) if is_fresh => return Err(not_called(error)),
                // The topic or the partition may have been created a moment ago.
                Err(_) => {
                    is_fresh = true;
                    let asked = self.topics.ask(topic, ctx.remaining()).boxed();
                    watch = asked.await.map_err(not_called)?;
                    continue;
                }
            };
            let Some(pause) = retry.next_pause() else {
                self.topics.recheck();
                return Err(error);
            };
            if timeout(pause, watch.until_other(partition, &leader))
                .await
                .is_ok()
            {
                retry.shorten_pause();
            }
        }
    }

    /// Number of partitions of `topic`; `None` if it does not exist.
    pub(crate) async fn count_partitions(
        &self,
        topic: &str,
        deadline: Instant,
    ) -> Result<Option<u32>, LeaderError> {
        let watch = self.topics.watch_until(topic, deadline).await?;
        let count = watch.current().partition_count();
        Ok(u32::try_from(count).ok().filter(|count| *count > 0))
    }

    /// Calls `leader` once, as long as it leads.
    async fn call_at<M: Method>(
        &self,
        watch: &LeaderWatch,
        (partition, leader): (u32, PartitionLeader),
        request: &M::Request,
        ctx: CallCtx,
        grace: Duration,
    ) -> Result<M::Response, CallError> {
        let node = leader.node;
        let known = Ok(leader);
        let cause = || format!("node {node} was replaced as the leader of the partition");
        // A request that waits for a connection to a dead node could not be told from one that was sent.
        if self.endpoint.0.status(node) != PeerStatus::Up {
            tokio::select! {
                biased;
                reached = self.raft.reach(node, ctx) => reached?,
                () = watch.until_other(partition, &known) => return Err(CallError::NotSent { cause: cause() }),
            }
        }
        let called = called(watch.current().id(), partition);
        let replaced = async {
            watch.until_other(partition, &known).await;
            sleep(grace).await;
        };
        tokio::select! {
            biased;
            answer = self.endpoint.0.call_leader_of::<M>(node, called, request, ctx) => answer,
            () = replaced => Err(CallError::MaybeExecuted { node, cause: cause() }),
        }
    }
}

/// Partition that a call names to the node, if the id of its topic is known.
pub(crate) fn called(topic: Option<TopicId>, number: u32) -> Option<CalledPartition> {
    topic.map(|TopicId(topic)| CalledPartition { topic, number })
}

/// Error of a call whose leader is not known.
pub(crate) fn not_called(error: LeaderError) -> CallError {
    match error {
        LeaderError::NoAnswer { cause } => CallError::Unreachable { node: 0, cause },
        error => CallError::Rejected(Rejection::new(error.code(), error.to_string())),
    }
}
