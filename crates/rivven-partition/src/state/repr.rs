//! Serialised form of the state: a version and all fields that cannot be derived.

use std::{fmt, sync::Arc};

use rivven_settings::Settings;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, SeqAccess, Visitor},
};

use super::PartitionState;
use crate::{
    Node, PartitionError, PartitionMap, Rebalance, Topic, TopicId, UncleanElection,
    cell::{
        Mark,
        condition::{Crash, FailedLead},
    },
    ids::PartitionKey,
    map::{history::History, leader_history::LeaderHistory},
    node::level2::Level2,
    nodes::{Loads, Nodes},
    topic::Topics,
};

/// Format version of a state without [`Level2`].
const FIRST_FORMAT: u16 = 0;

/// Format version of a state that ends with a [`Tail`].
const LEVEL_2_FORMAT: u16 = 1;

/// Format version of a state that ends with an optional [`Tail`] and [`Conditions`]. Written unless the
/// state requires majorities.
const LEVEL_6_FORMAT: u16 = 2;

/// Format version of a state that [requires majorities](PartitionMap::requires_majorities). It has the parts of
/// [`LEVEL_6_FORMAT`].
const LEVEL_10_FORMAT: u16 = 3;

#[derive(Serialize, Deserialize)]
struct Repr<N, T> {
    format: u16,
    generation: u64,
    placed: u64,
    next_topic: u64,
    offset: u64,
    removals: u64,
    /// Nodes by slot.
    nodes: Vec<N>,
    settings: Settings,
    rebalance: Option<Arc<Rebalance>>,
    unclean: Arc<Vec<UncleanElection>>,
    /// Topics by id.
    topics: Vec<T>,
}

/// End of the serialised form from [`LEVEL_2_FORMAT`] on.
#[derive(Serialize, Deserialize)]
struct Tail {
    level2: Arc<Level2>,
    /// Partitions with eligible replicas: topic, number, and a bit per replica.
    eligible: Vec<(TopicId, u32, u32)>,
}

/// Reports of nodes about their own replicas.
#[derive(Default, Serialize, Deserialize)]
struct Conditions {
    failed_leads: Vec<FailedLead>,
    crashes: Vec<Crash>,
    /// Partitions with marks: topic, number, and the marks.
    marks: Vec<(TopicId, u32, Vec<Mark>)>,
}

impl Conditions {
    fn of(map: &PartitionMap) -> Self {
        let marked = map.topics.cells().filter(|(_, cell)| !cell.marks().is_empty());
        let marks = marked.map(|(key, cell)| (key.topic(), key.partition(), cell.marks().to_vec()));
        Self {
            failed_leads: map.nodes.failed_leads().collect(),
            crashes: map.nodes.crashes().collect(),
            marks: marks.collect(),
        }
    }

    fn restore(self, nodes: &mut Nodes, topics: &mut Topics) -> Result<(), PartitionError> {
        self.crashes.into_iter().for_each(|crash| nodes.set_crash(crash));
        for failed in self.failed_leads {
            nodes
                .at(failed.by.slot)
                .ok_or_else(|| damaged("failed leaders"))?;
            nodes.set_failed_lead(failed);
        }
        for (topic, partition, marks) in self.marks {
            let cell = PartitionKey::new(topic, partition).and_then(|key| topics.cell_mut(key));
            let cell = cell.ok_or_else(|| damaged("conditions of replicas"))?;
            for mark in marks {
                cell.index_of(mark.by.slot)
                    .ok_or_else(|| damaged("conditions of replicas"))?;
                cell.mark(mark.by, mark.condition);
            }
        }
        Ok(())
    }
}

impl Serialize for PartitionState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let map = &self.map;
        let repr = Repr {
            format: if map.requires_majorities {
                LEVEL_10_FORMAT
            } else {
                LEVEL_6_FORMAT
            },
            generation: map.generation,
            placed: map.placed,
            next_topic: self.next_topic,
            offset: self.offset,
            removals: map.removals,
            nodes: map.nodes.by_slot().collect(),
            settings: map.settings.clone(),
            rebalance: map.rebalance.clone(),
            unclean: Arc::clone(&map.unclean),
            topics: map.topics.iter().collect(),
        };
        let tail = map.level2.as_ref().map(|level2| {
            let eligible = map.topics.cells().filter(|(_, cell)| cell.eligible() != 0);
            let eligible = eligible.map(|(key, cell)| (key.topic(), key.partition(), cell.eligible()));
            Tail {
                level2: Arc::clone(level2),
                eligible: eligible.collect(),
            }
        });
        (repr, (tail, Conditions::of(map))).serialize(serializer)
    }
}

type Owned = Repr<Node, Topic>;

impl<'de> Deserialize<'de> for PartitionState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(2, StateVisitor)
    }
}

/// Reads the [`Repr`], and the parts that follow it in its format.
struct StateVisitor;

impl<'de> Visitor<'de> for StateVisitor {
    type Value = PartitionState;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the state of the partitions")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<PartitionState, A::Error> {
        let missing = || de::Error::custom("the state ends early");
        let repr: Owned = seq.next_element()?.ok_or_else(missing)?;
        let (tail, conditions) = match repr.format {
            FIRST_FORMAT => (None, Conditions::default()),
            LEVEL_2_FORMAT => (
                Some(seq.next_element()?.ok_or_else(missing)?),
                Conditions::default(),
            ),
            LEVEL_6_FORMAT | LEVEL_10_FORMAT => seq.next_element()?.ok_or_else(missing)?,
            other => {
                let unknown = damaged(format!("format {other} is not known to this build"));
                return Err(de::Error::custom(unknown));
            }
        };
        restored(repr, tail, conditions).map_err(de::Error::custom)
    }
}

fn damaged(what: impl Into<String>) -> PartitionError {
    PartitionError::DamagedState { what: what.into() }
}

fn restored(
    repr: Owned,
    tail: Option<Tail>,
    conditions: Conditions,
) -> Result<PartitionState, PartitionError> {
    let mut nodes = Nodes::default();
    let mut loads = Loads::default();
    for node in repr.nodes {
        let id = node.id();
        nodes
            .push(node)
            .ok_or_else(|| damaged(format!("node {id} twice")))?;
        loads.add_node();
    }
    let mut topics = Topics::default();
    let mut partitions = 0;
    for mut topic in repr.topics {
        if topics.get(topic.id).is_some() || topics.by_name(&topic.name).is_some() {
            return Err(damaged(format!("topic {} twice", topic.name)));
        }
        // Shards have no data, so they are no load.
        if !topic.is_shard_set() {
            topic.cells.iter().for_each(|cell| loads.add(cell));
        }
        topic.cells.shrink();
        partitions += topic.cells.len();
        topics.insert(topic);
    }
    let (level2, eligible) = tail.map_or((None, Vec::new()), |tail| (Some(tail.level2), tail.eligible));
    for (topic, partition, bits) in eligible {
        let key = PartitionKey::new(topic, partition);
        let cell = key.and_then(|key| topics.cell_mut(key));
        cell.ok_or_else(|| damaged("eligible replicas"))?
            .set_eligible(bits);
    }
    conditions.restore(&mut nodes, &mut topics)?;
    let state = PartitionState {
        next_topic: repr.next_topic,
        offset: repr.offset,
        map: PartitionMap {
            generation: repr.generation,
            placed: repr.placed,
            removals: repr.removals,
            nodes: Arc::new(nodes),
            loads: Arc::new(loads),
            topics: Arc::new(topics),
            partitions,
            settings: repr.settings,
            rebalance: repr.rebalance,
            unclean: repr.unclean,
            level2,
            requires_majorities: repr.format == LEVEL_10_FORMAT,
            history: History::new(repr.generation),
            leader_history: LeaderHistory::new(repr.generation),
        },
    };
    state.check()?;
    Ok(state)
}
