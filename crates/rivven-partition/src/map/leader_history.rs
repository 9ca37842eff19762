//! [`LeaderHistory`]: the latest changes that matter for routing, apart from all others, which cannot displace them.

use std::collections::{BTreeMap, BTreeSet};

use rivven_types::NodeId;

use super::history::{Changed, Compacted, History};
use crate::{TopicId, ids::PartitionKey};

/// Changes of leaders, endpoints and numbers of partitions. Those of each command are sorted.
#[derive(Clone, Debug)]
pub(crate) struct LeaderHistory(History);

/// Changes that matter for routing to some topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaderChanges {
    /// Nodes with other endpoints, whatever they lead.
    pub endpoints: BTreeSet<NodeId>,
    /// Topics that were created, extended or deleted.
    pub resized: BTreeSet<TopicId>,
    /// Partitions with another leader or leader epoch, by topic.
    pub leaders: BTreeMap<TopicId, BTreeSet<u32>>,
}

impl LeaderHistory {
    /// Creates a history that starts at `generation`.
    pub(crate) fn new(generation: u64) -> Self {
        Self(History::new(generation))
    }

    /// Records those changes of the command at `generation` that matter for routing.
    pub(crate) fn note(&mut self, generation: u64, changed: &[Changed]) {
        let matters = |changed: &Changed| match changed {
            Changed::Endpoints(_) | Changed::Resized(_) | Changed::Leader(_) => true,
            Changed::Node(_)
            | Changed::Topic(_)
            | Changed::Partition(_)
            | Changed::Settings
            | Changed::Rebalance => false,
        };
        let mut changed: Vec<Changed> = changed.iter().copied().filter(matters).collect();
        if !changed.is_empty() {
            changed.sort_unstable();
            self.0.note(generation, changed);
        }
    }

    /// Changes after `generation` that concern `topics`, which are ascending. Skips the partitions of other topics by
    /// binary search.
    pub(crate) fn changes(&self, generation: u64, topics: &[TopicId]) -> Result<LeaderChanges, Compacted> {
        let mut changes = LeaderChanges::default();
        for mut rest in self.0.commands_after(generation)? {
            while let Some((first, others)) = rest.split_first() {
                rest = others;
                match *first {
                    Changed::Endpoints(node) => changes.endpoints.extend([node]),
                    Changed::Resized(topic) if topics.binary_search(&topic).is_ok() => {
                        changes.resized.insert(topic);
                    }
                    Changed::Leader(key) => match topics.binary_search(&key.topic()) {
                        Ok(_) => {
                            let partitions = changes.leaders.entry(key.topic()).or_default();
                            partitions.insert(key.partition());
                        }
                        Err(next) => rest = from_topic(rest, topics.get(next).copied()),
                    },
                    Changed::Resized(_)
                    | Changed::Node(_)
                    | Changed::Topic(_)
                    | Changed::Partition(_)
                    | Changed::Settings
                    | Changed::Rebalance => {}
                }
            }
        }
        Ok(changes)
    }
}

/// End of a sorted list of changed leaders, from the first partition of `topic` on.
fn from_topic(leaders: &[Changed], topic: Option<TopicId>) -> &[Changed] {
    let Some(first) = topic.and_then(|topic| PartitionKey::new(topic, 0)) else {
        return &[];
    };
    let skipped = leaders.partition_point(|changed| *changed < Changed::Leader(first));
    leaders.get(skipped..).unwrap_or_default()
}
