//! [`Interest`]: the topics of a waiting client, and the changes that a node sends it. Pure.

use std::collections::BTreeSet;

use rivven_partition::{PartitionMap, TopicId, TopicRef};
use rivven_transport::Rejection;
use rivven_types::{Explanation, NodeId, codes};

use super::{
    leaders::{endpoints, leadership, nodes},
    wire::{Change, Delta, MAX_TOPICS, Request, SEPARATOR},
};

/// Number of partitions in an answer from which further topics are postponed. With the last topic, and 24 bytes for a
/// partition at most, they take less than 2 MiB.
const MAX_PARTITIONS: usize = 65_536;

/// Validated [`Request`].
#[derive(Debug)]
pub(super) struct Interest {
    /// Generation up to which nothing has changed for the client.
    since: u64,
    newest: u64,
    names: Vec<String>,
    ids: Vec<TopicId>,
}

impl Interest {
    pub(super) fn new(request: &Request) -> Result<Self, Rejection> {
        let names = request.names.split_terminator(SEPARATOR).take(MAX_TOPICS + 1);
        let names: Vec<String> = names.map(str::to_owned).collect();
        let ids: Vec<TopicId> = request.ids().take(MAX_TOPICS + 1).collect();
        if names.len() + ids.len() > MAX_TOPICS {
            let cause = format!("a call follows at most {MAX_TOPICS} topics");
            let error = Explanation::new(codes::TOO_MANY_WATCHED_TOPICS, cause);
            return Err(error.with_remedy("ask for fewer").into());
        }
        Ok(Self {
            since: request.oldest,
            newest: request.newest.max(request.oldest),
            names,
            ids,
        })
    }

    /// Changes up to `map`; `None` if the client knows a later generation. After an answer without changes, the next
    /// one examines only later generations.
    pub(super) fn answer(&mut self, map: &PartitionMap) -> Option<Delta> {
        if map.generation() < self.newest {
            return None;
        }
        let mut answer = Answer::default();
        for (at, name) in self.names.iter().enumerate() {
            if let Some(topic) = map.topic(name) {
                answer.add(at, Some(topic), None);
            }
        }
        let mut changed_nodes = BTreeSet::new();
        if let Ok(changes) = map.leader_changes_since(self.since, &self.ids) {
            let changed: BTreeSet<&TopicId> = changes.resized.iter().chain(changes.leaders.keys()).collect();
            for id in changed {
                let moved = changes.leaders.get(id).filter(|_| !changes.resized.contains(id));
                let at = self.names.len() + self.ids.partition_point(|other| other < id);
                answer.add(at, map.topic_of(*id), moved);
            }
            changed_nodes = changes.endpoints;
        } else {
            for (at, id) in (self.names.len()..).zip(&self.ids) {
                answer.add(at, map.topic_of(*id), None);
            }
        }
        changed_nodes.append(&mut answer.leaders);
        let delta = Delta {
            generation: map.generation(),
            topics: answer.topics,
            endpoints: endpoints(map, changed_nodes),
        };
        if delta.is_empty() {
            self.since = delta.generation;
        }
        Some(delta)
    }
}

impl Delta {
    /// Whether only the generation has changed.
    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.endpoints.is_empty()
    }
}

/// Changes of topics that were collected so far.
#[derive(Default)]
struct Answer {
    topics: Vec<(usize, Change)>,
    leaders: BTreeSet<NodeId>,
    partitions: usize,
}

impl Answer {
    /// Adds the partitions `moved` of the topic at a position of the request, or else all.
    fn add(&mut self, at: usize, topic: Option<TopicRef<'_>>, moved: Option<&BTreeSet<u32>>) {
        let change = match (topic, moved) {
            (None, _) => Change::Deleted,
            (Some(_), _) if self.partitions >= MAX_PARTITIONS => Change::Postponed,
            (Some(topic), Some(moved)) => {
                let now = |number: &u32| Some((*number, leadership(topic.partition(*number)?)));
                let moved: Vec<_> = moved.iter().filter_map(now).collect();
                self.leaders.extend(nodes(moved.iter().map(|(_, now)| now)));
                self.partitions += moved.len();
                Change::Moved(moved)
            }
            (Some(topic), None) => {
                let all: Vec<_> = topic.partitions().map(leadership).collect();
                self.leaders.extend(nodes(all.iter()));
                self.partitions += all.len();
                Change::Whole(topic.id, all)
            }
        };
        self.topics.push((at, change));
    }
}
