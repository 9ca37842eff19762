//! [`Follower`]: the task of a client that asks nodes for changes of its topics.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::FutureExt as _;
use rivven_cluster_metadata::machine::ClusterState;
use rivven_raft_client::Client;
use rivven_transport::{CallCtx, CallError};
use rivven_types::internal::lock;
use tokio::{sync::Notify, time::sleep};

use super::{
    followed::Followed,
    leaders::TopicLeaders,
    wire::{AskLeaders, FOLLOW_WAIT, FollowLeaders},
};
use crate::client::call_any::call_any;

/// Time limit of a call, beyond the time for which a node delays its answer.
const GRACE: Duration = Duration::from_secs(5);

/// Delay before a failed call is repeated.
const RETRY: Duration = Duration::from_millis(100);

/// Delay before a waiting call is replaced, so that topics that are added together cost one call.
const RECHECK_DELAY: Duration = Duration::from_millis(20);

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
            match answer {
                Ok(Some(delta)) => {
                    lock(&self.topics).apply(&question, delta);
                    continue;
                }
                // The node lags behind this client.
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%error, "no node answered a client that follows the leaders of a topic")
                }
            }
            sleep(RETRY).await;
        }
    }

    /// Leaders of one topic, as a node knows them now.
    pub(super) async fn ask(&self, topic: &str, within: Duration) -> Result<TopicLeaders, CallError> {
        let request = (topic.to_owned(), None);
        call_any::<AskLeaders>(&self.client, &request, CallCtx::timeout(within)).await
    }

    async fn rechecked(&self, delay: Duration) {
        self.recheck.notified().await;
        sleep(delay).await;
    }
}
