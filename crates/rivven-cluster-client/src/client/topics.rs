//! Leaders of partitions for a [`Client`](crate::Client): a node answers when they have changed.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_partition::{LeaderEpoch, PartitionMap, TopicId};
use rivven_raft_client::Client;
use rivven_transport::{CallError, Router, TaskGroup, identity::Roles, methods};
use rivven_types::{NodeId, PeerAddr};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use crate::{
    LeaderError, PartitionLeader,
    mutex::lock,
    state::{ClusterState, published::Published},
};

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::client::topics";

/// Longest time that a node delays its answer while nothing changes.
const WAIT: Duration = Duration::from_secs(20);

/// Time limit of a call, beyond [`WAIT`].
const GRACE: Duration = Duration::from_secs(5);

/// Delay before a failed call is repeated.
const RETRY: Duration = Duration::from_millis(100);

/// Maximum number of topics that a client follows by itself. Each has a call in flight, and a connection carries 256.
/// Beyond the limit it forgets one, which costs a call when that topic is asked for again.
const MAX_TOPICS: usize = 64;

methods! {
    /// Leaders of a topic's partitions, once they have changed since a generation.
    AskLeaders = 0x0208, "cluster.leaders", Client, 512 => 4 << 20, (String, Option<u64>) => TopicLeaders, Roles::ANY;
}

/// Leaders of one topic's partitions at one generation of the assignments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicLeaders {
    topic: String,
    generation: u64,
    /// `None` if the topic does not exist.
    partitions: Option<Vec<(Option<NodeId>, LeaderEpoch)>>,
    /// Endpoints of the leaders.
    endpoints: BTreeMap<NodeId, BTreeMap<String, PeerAddr>>,
    /// Earlier releases neither write nor read it.
    #[serde(default, deserialize_with = "appended")]
    id: Option<TopicId>,
}

/// Reads a field that the message may end before.
fn appended<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<TopicId>, D::Error> {
    Ok(Option::deserialize(deserializer).unwrap_or_default())
}

impl TopicLeaders {
    fn of(map: &PartitionMap, topic: String) -> Self {
        let leaders = map.topic(&topic).map(|topic| {
            let partitions = 0..topic.partition_count();
            let partitions = partitions.filter_map(|number| topic.partition(number));
            let leaders =
                partitions.map(|found| (found.leader_start().map(|start| start.node), found.leader_epoch()));
            leaders.collect::<Vec<_>>()
        });
        let nodes = leaders.iter().flatten().filter_map(|(node, _)| *node);
        let endpoints = nodes.filter_map(|node| Some((node, map.node(node)?.registration.endpoints.clone())));
        Self {
            endpoints: endpoints.collect(),
            generation: map.generation(),
            partitions: leaders,
            id: map.topic(&topic).map(|topic| topic.get().id),
            topic,
        }
    }

    /// Leader of a partition.
    ///
    /// # Errors
    /// The topic or partition does not exist, or has no leader.
    pub fn leader(&self, partition: u32) -> Result<PartitionLeader, LeaderError> {
        let topic = || self.topic.clone();
        let Some(partitions) = &self.partitions else {
            return Err(LeaderError::UnknownTopic { topic: topic() });
        };
        let found = usize::try_from(partition)
            .ok()
            .and_then(|number| partitions.get(number));
        match found {
            Some((Some(node), epoch)) => Ok(PartitionLeader {
                node: *node,
                epoch: *epoch,
            }),
            Some((None, _)) => Err(LeaderError::Leaderless {
                topic: topic(),
                partition,
            }),
            None => Err(LeaderError::UnknownPartition {
                topic: topic(),
                partition,
                partitions: u32::try_from(partitions.len()).unwrap_or(u32::MAX),
            }),
        }
    }

    /// Id of the topic, which differs after the topic was deleted and created again. `None` if the topic does not
    /// exist, or the node that answered runs an earlier release.
    #[must_use]
    pub const fn id(&self) -> Option<TopicId> {
        self.id
    }

    /// Number of partitions; 0 if the topic does not exist.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.partitions.as_ref().map_or(0, Vec::len)
    }

    /// Application address that a leader registered under `name`, from `endpoints` of its configuration.
    #[must_use]
    pub fn endpoint(&self, leader: NodeId, name: &str) -> Option<&PeerAddr> {
        self.endpoints.get(&leader)?.get(name)
    }
}

/// Answers clients that ask for leaders.
pub fn serve(router: &Router, published: Arc<Published>) {
    router.register::<AskLeaders, _, _>(move |_caller, (topic, seen)| {
        let published = Arc::clone(&published);
        async move {
            // After the time limit the answer is the unchanged state.
            let _ = timeout(WAIT, changed(&published, &topic, seen)).await;
            Ok(published.read(|state| TopicLeaders::of(state.map(), topic)))
        }
    });
}

/// Completes when the leaders of `topic` may have changed since the generation `seen`.
async fn changed(published: &Published, topic: &str, seen: Option<u64>) {
    let Some(seen) = seen else { return };
    let concerns = |map: &PartitionMap| {
        let Ok(changes) = map.changes_since(seen) else {
            return true;
        };
        let Some(topic) = map.topic(topic) else {
            return !changes.topics.is_empty();
        };
        let id = topic.get().id;
        changes.topics.contains(&id)
            || changes.partitions.iter().any(|(topic, _)| *topic == id)
            || !changes.nodes.is_empty()
    };
    let mut generation = published.subscribe();
    // The sender is part of `published`.
    let _ = generation
        .wait_for(|_| published.read(|state| concerns(state.map())))
        .await;
}

/// Watch of the leaders of one topic. From [`Client::watch_assignments`](crate::Client::watch_assignments).
#[derive(Clone, Debug)]
pub struct LeaderWatch(watch::Receiver<Arc<TopicLeaders>>);

impl LeaderWatch {
    /// Latest leaders that the client has heard of.
    #[must_use]
    pub fn current(&self) -> Arc<TopicLeaders> {
        Arc::clone(&self.0.borrow())
    }

    /// Waits until the leaders change and returns them; `None` once the client was dropped or shut down.
    ///
    /// Without a quorum no leader changes, so the watch stays silent and resumes by itself.
    ///
    /// Cancel safety: no change is lost.
    pub async fn changed(&mut self) -> Option<Arc<TopicLeaders>> {
        self.0.changed().await.ok()?;
        Some(Arc::clone(&self.0.borrow_and_update()))
    }

    /// Completes when the leader of `partition` is no longer `known`.
    pub(super) async fn until_other(&self, partition: u32, known: &Result<PartitionLeader, LeaderError>) {
        let mut leaders = self.0.clone();
        // Without the sender the client is shut down, and the caller finds that out.
        let _ = leaders.wait_for(|now| now.leader(partition) != *known).await;
    }
}

/// Topics that a client follows. Dropping it ends their tasks.
#[derive(Debug)]
pub(super) struct Topics {
    tasks: TaskGroup,
    watches: Mutex<BTreeMap<String, Followed>>,
    is_stopped: AtomicBool,
}

/// Topic that a task follows while it has a watch.
#[derive(Debug)]
struct Followed {
    watch: LeaderWatch,
    leaders: watch::Sender<Arc<TopicLeaders>>,
    /// Makes the task ask at once, instead of waiting for the answer to its last call.
    recheck: Arc<Notify>,
}

impl Drop for Topics {
    fn drop(&mut self) {
        self.tasks.abort();
    }
}

impl Topics {
    pub(super) fn new() -> Self {
        Self {
            tasks: TaskGroup::current(),
            watches: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Ends all watches, for good.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.tasks.abort();
        lock(&self.watches).clear();
    }

    /// Fails after [`Self::stop`].
    pub(super) fn check_running(&self) -> Result<(), LeaderError> {
        if self.is_stopped.load(Ordering::Relaxed) {
            let cause = "the client is shut down".into();
            return Err(LeaderError::NoAnswer { cause });
        }
        Ok(())
    }

    /// Watch of a topic, which begins with the first call.
    pub(super) async fn watch(
        &self,
        client: &Client<ClusterState>,
        topic: &str,
        within: Duration,
    ) -> Result<LeaderWatch, LeaderError> {
        let known = lock(&self.watches)
            .get(topic)
            .map(|followed| followed.watch.clone());
        // A topic that was deleted may exist again.
        match known.filter(|known| known.current().partitions.is_some()) {
            Some(known) => Ok(known),
            None => self.ask(client, topic, within).await,
        }
    }

    /// Watch of a topic, with the answer that a node gives now.
    pub(super) async fn ask(
        &self,
        client: &Client<ClusterState>,
        topic: &str,
        within: Duration,
    ) -> Result<LeaderWatch, LeaderError> {
        self.check_running()?;
        let request = (topic.to_owned(), None);
        let answer = client.call_any::<AskLeaders>(&request, within).await;
        let answer = answer.map_err(|error| no_answer(&error))?;
        let mut watches = lock(&self.watches);
        if let Some(followed) = watches.get(topic) {
            update(&followed.leaders, answer);
            return Ok(followed.watch.clone());
        }
        // Nothing tells the client when a topic is created, so it asks again.
        if answer.partitions.is_none() {
            let topic = topic.to_owned();
            return Err(LeaderError::UnknownTopic { topic });
        }
        if watches.len() >= MAX_TOPICS {
            watches.pop_first();
        }
        let (leaders, receiver) = watch::channel(Arc::new(answer));
        let (watch, recheck) = (LeaderWatch(receiver), Arc::default());
        self.tasks
            .spawn(follow(client.clone(), leaders.clone(), Arc::clone(&recheck)));
        let followed = Followed {
            watch: watch.clone(),
            leaders,
            recheck,
        };
        watches.insert(topic.to_owned(), followed);
        Ok(watch)
    }

    /// Asks for the leaders of a topic again, because one has not answered.
    pub(super) fn recheck(&self, topic: &str) {
        if let Some(followed) = lock(&self.watches).get(topic) {
            followed.recheck.notify_one();
        }
    }
}

/// Takes over an answer, unless it comes from a node that lags behind.
fn update(leaders: &watch::Sender<Arc<TopicLeaders>>, answer: TopicLeaders) {
    leaders.send_if_modified(|known| {
        let adds_id = answer.generation == known.generation && answer.id > known.id;
        let newer = answer.generation > known.generation || adds_id;
        if newer {
            *known = Arc::new(answer);
        }
        newer
    });
}

fn no_answer(error: &CallError) -> LeaderError {
    LeaderError::NoAnswer {
        cause: error.to_string(),
    }
}

/// Asks for changes until nobody watches the topic any more.
async fn follow(
    client: Client<ClusterState>,
    leaders: watch::Sender<Arc<TopicLeaders>>,
    recheck: Arc<Notify>,
) {
    let mut waits = true;
    loop {
        let request = {
            let known = leaders.borrow();
            (known.topic.clone(), waits.then_some(known.generation))
        };
        let answer = tokio::select! {
            biased;
            () = leaders.closed() => return,
            answer = client.call_any::<AskLeaders>(&request, WAIT + GRACE) => answer,
            () = recheck.notified(), if waits => {
                waits = false;
                continue;
            }
        };
        waits = true;
        match answer {
            Ok(answer) => update(&leaders, answer),
            Err(error) => {
                tracing::debug!(target: LOG_TARGET, %error, "no node answered a client that follows the leaders of a topic");
                sleep(RETRY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are part of the wire format, see `docs/formats/cluster.md`.
    #[test]
    fn the_id_follows_the_leaders_and_may_be_missing() {
        let leaders = TopicLeaders {
            topic: "t".into(),
            generation: 9,
            partitions: Some(vec![(Some(2), LeaderEpoch(3))]),
            endpoints: BTreeMap::new(),
            id: Some(TopicId(7)),
        };
        let bytes = postcard::to_allocvec(&leaders).unwrap();
        assert_eq!(bytes, b"\x01t\x09\x01\x01\x01\x02\x03\0\x01\x07");
        assert_eq!(postcard::from_bytes::<TopicLeaders>(&bytes).unwrap(), leaders);
        let earlier: TopicLeaders = postcard::from_bytes(&bytes[..bytes.len() - 2]).unwrap();
        assert_eq!(earlier, TopicLeaders { id: None, ..leaders });
    }
}
