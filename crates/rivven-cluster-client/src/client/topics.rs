//! Leaders of partitions for a [`Client`](crate::Client), which follows all its topics with one waiting call.
//!
//! `wire` has the calls. On a node, `interest` decides the answers and `server` waits for them. On a client, `followed`
//! holds the topics and `follower` makes the calls.

mod followed;
mod follower;
mod interest;
mod leaders;
mod server;
#[cfg(test)]
mod tests;
mod wire;

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures_util::Stream;
use rivven_cluster_metadata::machine::ClusterState;
use rivven_raft_client::Client;
use rivven_transport::TaskGroup;
use rivven_types::internal::lock;
use tokio::time::Instant;

use self::follower::Follower;
use crate::{LeaderError, PartitionLeader, stream::Latest};

pub use leaders::TopicLeaders;
pub use server::serve;
pub(crate) use wire::AskLeaders;

/// Watch of the leaders of one topic. From [`Client::watch_assignments`](crate::Client::watch_assignments).
///
/// As a `Stream`, it yields the results of [`Self::changed`].
#[derive(Clone, Debug)]
pub struct LeaderWatch(Latest<Arc<TopicLeaders>>);

impl LeaderWatch {
    /// Latest leaders that the client has heard of.
    #[must_use]
    pub fn current(&self) -> Arc<TopicLeaders> {
        Arc::clone(&self.0.receiver.borrow())
    }

    /// Waits until the leaders change and returns them; `None` once the client was dropped or shut down.
    ///
    /// Without a quorum no leader changes, so the watch stays silent and resumes by itself.
    ///
    /// Cancel safety: no change is lost.
    pub async fn changed(&mut self) -> Option<Arc<TopicLeaders>> {
        self.0.receiver.changed().await.ok()?;
        Some(Arc::clone(&self.0.receiver.borrow_and_update()))
    }

    /// Completes when the leader of `partition` is no longer `known`.
    pub(crate) async fn until_other(&self, partition: u32, known: &Result<PartitionLeader, LeaderError>) {
        let mut leaders = self.0.receiver.clone();
        // Without the sender the client is shut down, and the caller finds that out.
        let _ = leaders.wait_for(|now| now.leader(partition) != *known).await;
    }
}

impl Stream for LeaderWatch {
    type Item = Arc<TopicLeaders>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_changed(cx)
    }
}

/// Topics that a client follows. Dropping it ends their watches.
#[derive(Debug)]
pub(crate) struct Topics {
    tasks: TaskGroup,
    follower: Arc<Follower>,
    is_stopped: AtomicBool,
}

impl Drop for Topics {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Topics {
    pub(super) fn start(client: Client<ClusterState>) -> Self {
        let tasks = TaskGroup::current();
        let follower = Arc::new(Follower::new(client));
        tasks.spawn(Arc::clone(&follower).run());
        Self {
            tasks,
            follower,
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Ends the waiting call, for good. The watches keep their leaders.
    pub(super) fn stop_following(&self) {
        self.tasks.abort();
    }

    /// Ends all watches, for good.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.stop_following();
        lock(&self.follower.topics).clear();
    }

    /// Fails after [`Self::stop`].
    pub(crate) fn check_running(&self) -> Result<(), LeaderError> {
        if self.is_stopped.load(Ordering::Relaxed) {
            let cause = "the client is shut down".into();
            return Err(LeaderError::NoAnswer { cause });
        }
        Ok(())
    }

    /// Watch of a topic, which begins with the first call.
    pub(super) async fn watch(&self, topic: &str, within: Duration) -> Result<LeaderWatch, LeaderError> {
        match self.followed(topic) {
            Some(known) => Ok(known),
            None => self.ask(topic, within).await,
        }
    }

    /// Like [`Self::watch`], for the path of every call: a followed topic costs no allocation and no look at the clock.
    pub(crate) async fn watch_until(
        &self,
        topic: &str,
        deadline: Instant,
    ) -> Result<LeaderWatch, LeaderError> {
        match self.followed(topic) {
            Some(known) => Ok(known),
            None => Box::pin(self.ask(topic, deadline.saturating_duration_since(Instant::now()))).await,
        }
    }

    fn followed(&self, topic: &str) -> Option<LeaderWatch> {
        let known = lock(&self.follower.topics).watch(topic)?;
        // A topic that was deleted may exist again.
        let exists = known.borrow().partitions.is_some();
        exists.then_some(LeaderWatch(Latest::new(known)))
    }

    /// Watch of a topic, with the answer that a node gives now.
    pub(crate) async fn ask(&self, topic: &str, within: Duration) -> Result<LeaderWatch, LeaderError> {
        self.check_running()?;
        let answer = self.follower.ask(topic, within).await;
        let answer = answer.map_err(|error| LeaderError::NoAnswer {
            cause: error.to_string(),
        })?;
        let mut topics = lock(&self.follower.topics);
        self.check_running()?;
        let watch = topics.insert(answer)?;
        if topics.is_request_outdated() {
            self.recheck();
        }
        Ok(LeaderWatch(Latest::new(watch)))
    }

    /// Asks for changes again, instead of waiting for the answer to the last call.
    pub(crate) fn recheck(&self) {
        self.follower.recheck.notify_one();
    }
}
