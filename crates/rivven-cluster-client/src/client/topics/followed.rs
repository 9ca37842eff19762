//! [`Followed`]: the topics of a client, its next request, and the effect of answers on its watches. Does no I/O.

use std::{collections::BTreeMap, sync::Arc};

use rivven_partition::TopicId;
use tokio::sync::watch;

use super::{
    leaders::{Endpoints, TopicLeaders, nodes},
    wire::{Change, Delta, MAX_TOPICS, Request, SEPARATOR},
};
use crate::LeaderError;

/// Topics by name, at most [`MAX_TOPICS`]. At the limit one without a watch is forgotten, which costs a call when it is
/// asked for again.
#[derive(Debug, Default)]
pub(super) struct Followed {
    topics: BTreeMap<Arc<str>, Topic>,
    /// Whether a topic was added, or has another id, since the last request.
    is_request_outdated: bool,
}

#[derive(Debug)]
struct Topic {
    leaders: watch::Sender<Arc<TopicLeaders>>,
    /// Latest generation at which `leaders` is known to be right.
    generation: u64,
    /// Whether the last answer had no room for its change.
    is_postponed: bool,
}

/// Request, and the topics at its positions.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) request: Request,
    topics: Vec<(Option<TopicId>, Arc<str>)>,
}

impl Followed {
    /// Takes over the answer about one topic, follows the topic if it exists, and returns a watch.
    pub(super) fn insert(
        &mut self,
        answer: TopicLeaders,
    ) -> Result<watch::Receiver<Arc<TopicLeaders>>, LeaderError> {
        if let Some(known) = self.topics.get_mut(answer.topic.as_str()) {
            self.is_request_outdated |= known.replace(answer);
            return Ok(known.leaders.subscribe());
        }
        if answer.partitions.is_none() {
            return Err(LeaderError::UnknownTopic { topic: answer.topic });
        }
        if self.topics.len() >= MAX_TOPICS {
            let unwatched = self.topics.iter().find(|(_, topic)| topic.leaders.is_closed());
            let (name, _) = unwatched.ok_or(LeaderError::TooManyWatchedTopics { limit: MAX_TOPICS })?;
            self.topics.remove(&Arc::clone(name));
        }
        let name = answer.topic.as_str().into();
        let generation = answer.generation;
        let (leaders, watch) = watch::channel(Arc::new(answer));
        let topic = Topic {
            leaders,
            generation,
            is_postponed: false,
        };
        self.topics.insert(name, topic);
        self.is_request_outdated = true;
        Ok(watch)
    }

    /// Next request; `None` without topics. Postponed topics are asked for first, so that others cannot displace them.
    pub(super) fn question(&mut self, may_wait: bool) -> Option<Question> {
        self.is_request_outdated = false;
        self.topics
            .retain(|_, topic| !topic.leaders.is_closed() || topic.leaders.borrow().partitions.is_some());
        let is_partial = self.topics.values().any(|topic| topic.is_postponed);
        let mut request = Request {
            oldest: u64::MAX,
            waits: may_wait && !is_partial,
            ..Request::default()
        };
        let mut topics = Vec::new();
        for (name, topic) in self
            .topics
            .iter()
            .filter(|(_, topic)| topic.is_postponed == is_partial)
        {
            request.oldest = request.oldest.min(topic.generation);
            request.newest = request.newest.max(topic.generation);
            let known = topic.leaders.borrow();
            if known.id.is_none() {
                request.names.push_str(name);
                request.names.push(SEPARATOR);
            }
            topics.push((known.id, Arc::clone(name)));
        }
        topics.sort_unstable();
        request.set_ids(topics.iter().filter_map(|(id, _)| *id));
        (!topics.is_empty()).then_some(Question { request, topics })
    }

    /// Takes over the answer to a question.
    pub(super) fn apply(&mut self, question: &Question, delta: Delta) {
        let mut changes = delta.topics.into_iter().peekable();
        for (at, (id, name)) in question.topics.iter().enumerate() {
            let change = changes.next_if(|(of, _)| *of == at).map(|(_, change)| change);
            let Some(topic) = self.topics.get_mut(name) else {
                continue;
            };
            topic.is_postponed = change == Some(Change::Postponed);
            // Another answer may have replaced the topic during the call.
            let is_covered = topic.leaders.borrow().id == *id
                && (question.request.oldest..=delta.generation).contains(&topic.generation);
            if is_covered && !topic.is_postponed {
                let change = change.or_else(|| id.is_none().then_some(Change::Deleted));
                topic.apply(change, &delta.endpoints, delta.generation);
            }
        }
    }

    /// Ends all watches.
    pub(super) fn clear(&mut self) {
        self.topics.clear();
    }

    /// Watch of a followed topic.
    pub(super) fn watch(&self, name: &str) -> Option<watch::Receiver<Arc<TopicLeaders>>> {
        Some(self.topics.get(name)?.leaders.subscribe())
    }

    /// Whether the last request misses a topic.
    pub(super) const fn is_request_outdated(&self) -> bool {
        self.is_request_outdated
    }
}

impl Topic {
    /// Takes over an answer, unless it comes from a node that lags behind. Returns whether the id has changed.
    fn replace(&mut self, answer: TopicLeaders) -> bool {
        let id = self.leaders.borrow().id;
        if (answer.generation, answer.id) <= (self.generation, id) {
            return false;
        }
        let is_other = answer.id != id;
        self.publish(answer);
        is_other
    }

    fn apply(&mut self, change: Option<Change>, endpoints: &Endpoints, generation: u64) {
        let known = Arc::clone(&self.leaders.borrow());
        let has_moved = |(node, was)| endpoints.get(node).is_some_and(|is| is != was);
        if change.is_none() && !known.endpoints.iter().any(has_moved) {
            self.generation = generation;
            return;
        }
        let mut next = TopicLeaders::clone(&known);
        match change {
            Some(Change::Moved(moved)) => {
                for (number, leadership) in moved {
                    let at = usize::try_from(number).unwrap_or(usize::MAX);
                    if let Some(place) = next.partitions.as_mut().and_then(|all| all.get_mut(at)) {
                        *place = leadership;
                    }
                }
            }
            Some(Change::Whole(id, all)) => (next.id, next.partitions) = (Some(id), Some(all)),
            Some(Change::Deleted) => (next.id, next.partitions) = (None, None),
            Some(Change::Postponed) | None => {}
        }
        let latest = |node| Some((node, endpoints.get(&node).or(known.endpoints.get(&node))?.clone()));
        let leaders = nodes(next.partitions.iter().flatten());
        next.endpoints = leaders.into_iter().filter_map(latest).collect();
        next.generation = generation;
        self.publish(next);
    }

    /// Wakes the watches, unless only the generation has changed.
    fn publish(&mut self, next: TopicLeaders) {
        self.generation = next.generation;
        self.leaders.send_if_modified(|known| {
            let differs = (known.id, &known.partitions, &known.endpoints)
                != (next.id, &next.partitions, &next.endpoints);
            if differs {
                *known = Arc::new(next);
            }
            differs
        });
    }
}
