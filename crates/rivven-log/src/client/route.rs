//! Calls to the leader of a partition, which are repeated until one serves them.

use std::time::Duration;

use futures_util::FutureExt as _;
use rivven_cluster::{
    Client, Consistency, Lapsed, LeaderError, NodeId, Outcome, TopicId, WeakCluster,
    transport::{CallCtx, CallError, Method, TaskGroup},
};
use tokio::time::{Instant, sleep_until};

use crate::{
    LogError,
    error::Refusal,
    wire::{APPEND_QUOTA, Target},
};

/// Longest timeout or wait.
pub(super) const LONGEST_TIME: Duration = Duration::from_secs(86_400);

/// First and longest pause before a call is repeated.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(250));

/// Time for which a client asks again for an unknown topic: the node that answers may not have applied its creation.
const NEW_TOPIC_PATIENCE: Duration = Duration::from_secs(2);

/// Time for which a node without the method may still be starting.
const START_PATIENCE: Duration = Duration::from_secs(2);

/// Time for which the answer of a replaced leader is still awaited. Every call of the log is safe to repeat.
const REPLACED_GRACE: Duration = Duration::from_millis(100);

/// Code of the rejection by a node without a method.
pub(super) const UNKNOWN_METHOD: &str = "unknown-method";

/// Way to the leaders.
#[derive(Clone, Debug)]
pub(super) enum Route {
    Client(Client),
    Node(WeakCluster),
}

impl Route {
    /// Id of `topic`, if it has the partition.
    pub(super) async fn topic_id(&self, topic: &str, partition: u32) -> Result<TopicId, LogError> {
        let until = Instant::now() + NEW_TOPIC_PATIENCE;
        loop {
            match self.look_up(topic, partition).await {
                Err(LogError::Leader(
                    LeaderError::UnknownTopic { .. } | LeaderError::UnknownPartition { .. },
                )) if matches!(self, Self::Client(_)) && Instant::now() < until => {}
                found => return found,
            }
            sleep_until(Instant::now() + PAUSES.1).await;
        }
    }

    async fn look_up(&self, topic: &str, partition: u32) -> Result<TopicId, LogError> {
        let (id, leader) = match self {
            Self::Client(client) => (
                client.topic_id(topic).await,
                client.leader_of(topic, partition).await,
            ),
            Self::Node(node) => {
                let cluster = node.upgrade().ok_or_else(stopped)?;
                let partitions = cluster.partitions();
                if partitions.leader(topic, partition).is_err() {
                    // Another node may have created it a moment ago. After this read, this node knows it.
                    let kv = cluster.kv();
                    drop(cluster);
                    let _ = kv.get("rivven/topics/", Consistency::Linearizable).await;
                }
                let unknown = LeaderError::UnknownTopic {
                    topic: topic.to_owned(),
                };
                let id = partitions.assignments().topic(topic).map(|found| found.id);
                (id.ok_or(unknown), partitions.leader(topic, partition))
            }
        };
        match leader {
            Ok(_) | Err(LeaderError::Leaderless { .. }) => Ok(id?),
            Err(error) => Err(error.into()),
        }
    }

    /// Leader of a partition, as far as this process knows.
    pub(super) async fn leader(&self, Target { topic, partition, .. }: &Target) -> Option<NodeId> {
        let leader = match self {
            Self::Client(client) => client.leader_of(topic, *partition).await,
            Self::Node(node) => node.upgrade()?.partitions().leader(topic, *partition),
        };
        Some(leader.ok()?.node)
    }

    /// Number of partitions of the topic `id`, as far as this process knows.
    pub(super) async fn partition_count(&self, topic: &str, id: TopicId) -> Result<u32, LogError> {
        let count = match self {
            Self::Client(client) => {
                let leaders = client.watch_assignments(topic).await?.current();
                u32::try_from(leaders.partition_count())
                    .ok()
                    .filter(|_| leaders.id() == Some(id))
            }
            Self::Node(node) => {
                let map = node.upgrade().ok_or_else(stopped)?.partitions().assignments();
                map.topic_of(id).map(|topic| topic.partition_count())
            }
        };
        let deleted = || LogError::TopicDeleted {
            topic: topic.to_owned(),
        };
        count.filter(|count| *count > 0).ok_or_else(deleted)
    }

    pub(super) fn tasks(&self) -> TaskGroup {
        match self {
            Self::Client(_) => TaskGroup::current(),
            Self::Node(node) => node.tasks(),
        }
    }
}

/// Partition, and the way to its leader.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) route: Route,
    pub(super) target: Target,
    pub(super) timeout: Duration,
}

/// Failure of a call after all attempts.
pub(super) struct Failed {
    pub(super) error: LogError,
    /// Whether a leader may have acted on one of the attempts.
    pub(super) is_unknown: bool,
}

impl Failed {
    /// Error of an append.
    pub(super) fn into_error(self) -> LogError {
        match self.is_unknown {
            true => LogError::Unknown {
                cause: self.error.to_string(),
            },
            false => self.error,
        }
    }
}

impl Link {
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Calls the leader until it gives a final answer, or the deadline has passed.
    pub(super) async fn call<M, T>(&self, request: &M::Request, deadline: Instant) -> Result<T, Failed>
    where
        M: Method<Response = Result<T, Refusal>>,
    {
        let mut pause = PAUSES.0;
        let mut is_unknown = false;
        let began = Instant::now();
        loop {
            let error = match self
                .call_once::<M>(request, CallCtx::until(deadline))
                .boxed()
                .await
            {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(refusal)) => refusal.into(),
                Err(error) => {
                    let was_executed = error.outcome() == Outcome::Unknown;
                    is_unknown |= was_executed;
                    let next = Instant::now() + pause;
                    let is_passing = [Lapsed::TooFewInSync.code(), APPEND_QUOTA].contains(&error.code())
                        || error.code() == UNKNOWN_METHOD && next < began + START_PATIENCE;
                    if next < deadline && (was_executed || is_passing) {
                        sleep_until(next).await;
                        pause = PAUSES.1.min(2 * pause);
                        continue;
                    }
                    self.explain(error)
                }
            };
            return Err(Failed { error, is_unknown });
        }
    }

    pub(super) async fn call_once<M: Method>(
        &self,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        let Target { topic, partition, .. } = &self.target;
        match &self.route {
            Route::Client(client) => {
                client
                    .call_leader_with_grace::<M>(topic, *partition, request, ctx, REPLACED_GRACE)
                    .await
            }
            Route::Node(node) => {
                let cluster = node.upgrade().ok_or_else(stopped)?;
                cluster
                    .call_leader_with_grace::<M>(topic, *partition, request, ctx, REPLACED_GRACE)
                    .await
            }
        }
    }

    fn explain(&self, error: CallError) -> LogError {
        let topic = self.target.topic.clone();
        let deleted = LogError::TopicDeleted { topic };
        match error.code() {
            code if code == deleted.code() => deleted,
            UNKNOWN_METHOD => LogError::NotStored,
            _ => error.into(),
        }
    }
}

pub(super) fn stopped() -> CallError {
    CallError::NotSent {
        cause: "this node has stopped".into(),
    }
}
