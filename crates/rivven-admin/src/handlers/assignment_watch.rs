//! Watch of partition assignments, as server-sent events.

use rivven_cluster::{
    KvWatch, TopicId,
    keys::{KeyRange, KvWatchError, WatchFrom},
    topics::{AssignmentWatch, PartitionMap, TopicRef},
};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{
    Call,
    map_memory::MapMemory,
    operation::operation,
    paging::Paging,
    partitions::{self, partitions_after},
    watch::{self, KEEP_ALIVE, NextText},
};
use crate::{
    api::{AssignmentEventBody, AssignmentsBody, PartitionBody},
    error::{Answer, ErrorBody},
    pieces::{Pieces, Writer},
};

/// Maximum number of partitions in one event, which then has about the size of a piece.
const PART: usize = 256;

/// Maximum number of changed topics and partitions that a watch keeps while it sends them. Beyond it, the watch sends a
/// snapshot, which needs no list.
const MAX_CHANGES: usize = 4_096;

operation! {
    /// Read or follow the replicas and leaders of all partitions.
    Assignments {
        /// Page, in order of topics and partitions, such as `orders/3`.
        paging: Paging<String>,
    }
    GET "/v1/assignments" -> AssignmentsBody as EVENT_STREAM[AssignmentEventBody, ErrorBody];
    tag: Topics, needs: View, cost: CORE_READ, etag: PartitionMap;
    respond: all
}

async fn all(Assignments { paging }: Assignments, call: Call) -> Answer {
    match call.follows {
        true => follow(&call, None),
        false => partitions::assignments(paging, call).await,
    }
}

operation! {
    /// Read or follow the replicas and leaders of one topic.
    Topic {
        /// Name of the topic.
        name: String,
        /// Page, in order of partitions.
        paging: Paging<u32>,
    }
    GET "/v1/topics/{*name}" -> AssignmentsBody as EVENT_STREAM[AssignmentEventBody, ErrorBody];
    tag: Topics, needs: View, cost: CORE_READ, etag: PartitionMap;
    respond: of_topic
}

/// A watch does not need the topic to exist.
async fn of_topic(Topic { name, paging }: Topic, call: Call) -> Answer {
    match call.follows {
        true => follow(&call, Some(name)),
        false => partitions::topic(name, paging, call).await,
    }
}

fn follow(call: &Call, topic: Option<String>) -> Answer {
    let permit = watch::acquire_permit(call)?;
    let follower = Follower {
        // No key is empty.
        quorum: call.kv().watch(KeyRange::key(""), WatchFrom::Current)?,
        assignments: call.cluster.partitions().watch(),
        topic,
        sent: None,
        memory: MapMemory::new(&call.watched_maps, &call.admission, &call.rights),
    };
    Ok(watch::events(permit, watch::in_pieces(follower, next_pieces)))
}

/// State of one watch.
struct Follower {
    assignments: AssignmentWatch,
    /// Watch of no key, which fails when the node is cut off or stops.
    quorum: KvWatch,
    /// Name of the only topic of interest.
    topic: Option<String>,
    /// Assignments that the client has.
    sent: Option<PartitionMap>,
    memory: MapMemory,
}

fn next_pieces(mut follower: Follower) -> NextText<Follower> {
    Pieces::new(async move |mut out: Writer| {
        let ended = follower.write_next(&mut out).await.err();
        if let Some(error) = &ended {
            out.text(watch::end_without_position(error));
        }
        out.send_if_full().await;
        (out.finish(), ended.is_none().then_some(follower))
    })
}

impl Follower {
    /// Waits for the next events, or for the time of a keep-alive comment, and writes them.
    async fn write_next(&mut self, out: &mut Writer) -> Result<(), KvWatchError> {
        // The connection asks for more, so the watch follows the live map again.
        self.memory.release();
        let idle_at = Instant::now() + KEEP_ALIVE;
        while let Some(sent) = &self.sent {
            let map = tokio::select! {
                biased;
                () = sleep_until(idle_at) => {
                    if !self.memory.try_hold(sent) {
                        self.sent = None;
                    }
                    out.text(":\n\n");
                    return Ok(());
                }
                update = self.quorum.next() => {
                    update?;
                    continue;
                }
                map = self.assignments.changed() => map,
            };
            let Some(difference) = Difference::between(sent, &map, self.topic.as_deref()) else {
                break;
            };
            self.sent = Some(map.clone());
            if difference.len() == 0 {
                continue;
            }
            if !self.memory.try_hold(&map) {
                break;
            }
            difference.write(out, &map).await;
            return Ok(());
        }
        self.sent = None;
        let Ok(map) = timeout_at(idle_at, self.memory.hold_current(&self.assignments)).await else {
            out.text(":\n\n");
            return Ok(());
        };
        let map = self.sent.insert(map);
        let topics: Box<dyn Iterator<Item = TopicRef<'_>> + Send> = match &self.topic {
            Some(name) => Box::new(map.topic(name).into_iter()),
            None => Box::new(map.topics()),
        };
        let partitions: Partitions<'_> = Box::new(topics.flat_map(|topic| partitions_after(topic, None)));
        write_parts(out, ("snapshot", map.generation()), Vec::new(), partitions).await;
        Ok(())
    }
}

type Partitions<'a> = Box<dyn Iterator<Item = PartitionBody> + Send + 'a>;

/// Changes that lead from one map to a later one.
#[derive(Default)]
struct Difference {
    deleted: Vec<String>,
    /// New or extended topics, each with the last partition that it had before.
    grown: Vec<(TopicId, Option<u32>)>,
    /// Changed partitions that existed before.
    changed: Vec<(TopicId, u32)>,
}

impl Difference {
    /// Changes of the topic `only`, or of all. `None` if they are too many, or no longer known.
    fn between(old: &PartitionMap, new: &PartitionMap, only: Option<&str>) -> Option<Self> {
        let changes = new.changes_since(old.generation()).ok()?;
        let is_watched = |topic: &TopicRef<'_>| only.is_none_or(|name| topic.name.as_str() == name);
        let topic = |map, id| PartitionMap::topic_of(map, id).filter(is_watched);
        let mut difference = Self::default();
        for id in changes.topics {
            match (topic(old, id), topic(new, id)) {
                (Some(old), None) => difference.deleted.push(old.name.to_string()),
                (None, Some(_)) => difference.grown.push((id, None)),
                (Some(old), Some(new)) if old.partition_count() < new.partition_count() => {
                    difference.grown.push((id, old.partition_count().checked_sub(1)));
                }
                _ => {}
            }
        }
        let existed = |(id, number): &(TopicId, u32)| {
            topic(old, *id).is_some_and(|old| *number < old.partition_count()) && topic(new, *id).is_some()
        };
        difference
            .changed
            .extend(changes.partitions.iter().copied().filter(existed));
        (difference.len() <= MAX_CHANGES).then_some(difference)
    }

    const fn len(&self) -> usize {
        self.deleted.len() + self.grown.len() + self.changed.len()
    }

    async fn write(self, out: &mut Writer, map: &PartitionMap) {
        let changed = self
            .changed
            .into_iter()
            .map(|(id, number)| (id, number.checked_sub(1), 1));
        let grown = self.grown.into_iter().map(|(id, after)| (id, after, usize::MAX));
        let runs = changed.chain(grown);
        let runs = runs
            .filter_map(|(id, after, count)| Some(partitions_after(map.topic_of(id)?, after).take(count)));
        let partitions: Partitions<'_> = Box::new(runs.flatten());
        write_parts(out, ("changes", map.generation()), self.deleted, partitions).await;
    }
}

/// Writes one event for each [`PART`] of `partitions`, and at least one.
async fn write_parts(
    out: &mut Writer,
    (name, generation): (&str, u64),
    mut deleted: Vec<String>,
    partitions: Partitions<'_>,
) {
    let mut partitions = partitions.peekable();
    let mut more = true;
    while more {
        let part = partitions.by_ref().take(PART).collect();
        more = partitions.peek().is_some();
        let body = AssignmentEventBody {
            generation,
            deleted: std::mem::take(&mut deleted),
            partitions: part,
            more,
        };
        out.text(watch::event(name, None::<u64>, &body));
        drop(body);
        out.send_if_full().await;
    }
}
