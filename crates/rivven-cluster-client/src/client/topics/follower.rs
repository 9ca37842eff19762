//! [`Follower`]: the task of a client that asks nodes for changes of its topics.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{FutureExt as _, future::select_all};
use rivven_cluster_metadata::machine::ClusterState;
use rivven_raft_client::Client;
use rivven_transport::{CallCtx, CallError};
use rivven_types::internal::lock;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    followed::Followed,
    leaders::TopicLeaders,
    wire::{ASK_WAIT, AskLeaders, FOLLOW_WAIT, FollowLeaders},
};
use crate::client::call_any::call_any;

/// Time limit of a call, beyond the time for which a node delays its answer.
const GRACE: Duration = Duration::from_secs(5);

/// Delay before a failed call is repeated.
const RETRY: Duration = Duration::from_millis(100);

/// Delay before a waiting call is replaced, so that topics that are added together cost one call.
const RECHECK_DELAY: Duration = Duration::from_millis(20);

/// Maximum number of waiting calls to a node of an earlier release: half of those that a connection carries. Further
/// topics take turns.
const MAX_SINGLE_CALLS: usize = 128;

/// Shortest time for which a topic has a waiting call to a node of an earlier release.
const TURN: Duration = Duration::from_secs(1);

/// Topics of a client, and the means to keep them current.
#[derive(Debug)]
pub(super) struct Follower {
    client: Client<ClusterState>,
    pub(super) topics: Mutex<Followed>,
    /// Makes the task ask again, instead of waiting for the answer to its last call.
    pub(super) recheck: Notify,
}

impl Follower {
    pub(super) fn new(client: Client<ClusterState>) -> Self {
        Self {
            client,
            topics: Mutex::default(),
            recheck: Notify::new(),
        }
    }

    /// Asks for changes. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        let mut may_wait = true;
        let mut turn = 0;
        loop {
            let Some(question) = lock(&self.topics).question(may_wait) else {
                self.recheck.notified().await;
                continue;
            };
            let request = &question.request;
            let answer = tokio::select! {
                biased;
                answer = self.client.call_any::<FollowLeaders>(request, FOLLOW_WAIT + GRACE).boxed() => answer,
                // The next call neither waits nor is replaced, so frequent rechecks cannot prevent all answers.
                () = self.rechecked(RECHECK_DELAY), if request.waits => {
                    may_wait = false;
                    continue;
                }
            };
            may_wait = true;
            let error = match answer {
                Ok(Some(delta)) => {
                    lock(&self.topics).apply(&question, delta);
                    continue;
                }
                Ok(None) => None,
                Err(CallError::Rejected(refusal)) if refusal.code == "unknown-method" => {
                    match self.follow_singly(&mut turn).await {
                        Ok(()) => continue,
                        Err(error) => Some(error),
                    }
                }
                Err(error) => Some(error),
            };
            if let Some(error) = error {
                tracing::debug!(%error, "no node answered a client that follows the leaders of a topic");
            }
            sleep(RETRY).await;
        }
    }

    /// Leaders of one topic: at once, or once they have changed since the generation `seen`.
    pub(super) async fn ask(
        &self,
        topic: &str,
        seen: Option<u64>,
        within: Duration,
    ) -> Result<TopicLeaders, CallError> {
        let request = (topic.to_owned(), seen);
        call_any::<AskLeaders>(&self.client, &request, CallCtx::timeout(within)).await
    }

    async fn rechecked(&self, delay: Duration) {
        self.recheck.notified().await;
        sleep(delay).await;
    }

    /// Follows the topics whose turn it is for a while, each with a call of its own, as nodes of commit `210dbfa` need.
    async fn follow_singly(&self, turn: &mut usize) -> Result<(), CallError> {
        let names = lock(&self.topics).shrink_to(MAX_SINGLE_CALLS);
        let Some(first) = turn.checked_rem(names.len()) else {
            return Ok(());
        };
        *turn = first + MAX_SINGLE_CALLS;
        let due = names
            .iter()
            .cycle()
            .skip(first)
            .take(names.len().min(MAX_SINGLE_CALLS));
        let calls: Vec<_> = due.map(|name| self.follow_one(name).boxed()).collect();
        let ended = async {
            sleep(TURN).await;
            if names.len() <= MAX_SINGLE_CALLS {
                // The node may have been upgraded by then.
                let _ = timeout(FOLLOW_WAIT, self.recheck.notified()).await;
            }
        };
        tokio::select! {
            biased;
            () = ended => Ok(()),
            (Err(error), ..) = select_all(calls) => Err(error),
        }
    }

    /// Follows one topic until a call fails.
    async fn follow_one(&self, topic: &str) -> Result<Infallible, CallError> {
        loop {
            let Some(seen) = lock(&self.topics).generation(topic) else {
                return std::future::pending().await;
            };
            let answer = self.ask(topic, Some(seen), ASK_WAIT + GRACE).await?;
            lock(&self.topics).update(answer);
        }
    }
}
