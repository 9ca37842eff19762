//! [`History`]: the latest changes, with bounded memory.

use std::sync::Arc;

use rivven_types::{NodeId, explain};
use thiserror::Error;

use crate::{HISTORY_COMMANDS, HISTORY_KEYS, TopicId, ids::PartitionKey};

/// Object that a command changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Changed {
    Node(NodeId),
    Topic(TopicId),
    Partition(PartitionKey),
    Settings,
    Rebalance,
    /// Node with other endpoints.
    Endpoints(NodeId),
    /// Topic that was created, extended or deleted.
    Resized(TopicId),
    /// Partition with another leader or leader epoch.
    Leader(PartitionKey),
}

/// Changes of the latest commands, in two pages. When the newer page is full, it replaces the older one. So at least
/// one full page is known, and a clone costs two reference counts.
#[derive(Clone, Debug)]
pub(crate) struct History {
    /// Generation after which all changes are known.
    since: u64,
    older: Arc<Page>,
    newer: Arc<Page>,
}

#[derive(Clone, Debug, Default)]
struct Page {
    commands: Vec<(u64, Arc<[Changed]>)>,
    keys: usize,
}

/// The changes after the requested generation are no longer known.
///
/// Read the whole map, then watch for changes after its generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub struct Compacted {
    /// Oldest generation after which all changes are known.
    pub known_after: u64,
}

explain! {
    impl Compacted -> &'static str {
        Self { known_after } =>
            ASSIGNMENTS_COMPACTED("changes are known only after generation {known_after}")
            remedy("read the whole map and go on from there"),
    }
}

/// Changes between two generations. The map of the later generation has the new values.
///
/// An object that changed several times is listed once. A listed topic or partition that the map lacks was deleted. A
/// new topic is listed without its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Earlier generation.
    pub from: u64,
    /// Later generation, that of the map.
    pub to: u64,
    /// Nodes with a new registration or status, ascending.
    pub nodes: Vec<NodeId>,
    /// Topics that were created, deleted, extended or reconfigured, ascending.
    pub topics: Vec<TopicId>,
    /// Partitions with changed replicas or leaders, ascending.
    pub partitions: Vec<(TopicId, u32)>,
    /// Whether cluster-wide settings have changed.
    pub settings: bool,
    /// Whether the rebalance has started, progressed or ended.
    pub rebalance: bool,
}

impl History {
    /// Creates a history that starts at `generation`.
    pub(crate) fn new(generation: u64) -> Self {
        Self {
            since: generation,
            older: Arc::default(),
            newer: Arc::default(),
        }
    }

    /// Records the changes of the command at `generation`.
    pub(crate) fn note(&mut self, generation: u64, changed: Vec<Changed>) {
        let full = self.newer.commands.len() >= HISTORY_COMMANDS
            || self.newer.keys + changed.len() > HISTORY_KEYS && !self.newer.commands.is_empty();
        if full {
            // The known changes must be complete, so they start after the last dropped command.
            let forgotten = self.older.commands.last().map(|(generation, _)| *generation);
            self.since = forgotten.unwrap_or(self.since);
            self.older = std::mem::take(&mut self.newer);
        }
        let page = Arc::make_mut(&mut self.newer);
        page.keys += changed.len();
        page.commands.push((generation, changed.into()));
    }

    /// Objects changed after `generation`, in any order and possibly repeated.
    pub(crate) fn after(&self, generation: u64) -> Result<impl Iterator<Item = Changed>, Compacted> {
        Ok(self.commands_after(generation)?.flatten().copied())
    }

    /// Changes of each command after `generation`.
    pub(super) fn commands_after(
        &self,
        generation: u64,
    ) -> Result<impl Iterator<Item = &[Changed]>, Compacted> {
        if generation < self.since {
            return Err(Compacted {
                known_after: self.since,
            });
        }
        let pages = [&self.older, &self.newer].into_iter();
        let commands = pages.flat_map(move |page| {
            let from = page.commands.partition_point(|(of, _)| *of <= generation);
            page.commands.get(from..).unwrap_or_default()
        });
        Ok(commands.map(|(_, changed)| &**changed))
    }

    /// Objects changed after `from`, sorted and without duplicates.
    pub(crate) fn changes(&self, from: u64, to: u64) -> Result<Changes, Compacted> {
        let mut changes = Changes {
            from,
            to,
            ..Changes::default()
        };
        for changed in self.after(from)? {
            match changed {
                Changed::Node(node) | Changed::Endpoints(node) => changes.nodes.push(node),
                Changed::Topic(topic) | Changed::Resized(topic) => changes.topics.push(topic),
                Changed::Partition(key) | Changed::Leader(key) => {
                    changes.partitions.push((key.topic(), key.partition()));
                }
                Changed::Settings => changes.settings = true,
                Changed::Rebalance => changes.rebalance = true,
            }
        }
        Ok(Changes {
            nodes: ordered(changes.nodes),
            topics: ordered(changes.topics),
            partitions: ordered(changes.partitions),
            ..changes
        })
    }
}

/// Sorts the list and removes duplicates. Takes linear time if the list consists of few sorted runs.
pub(crate) fn ordered<T: Ord>(mut list: Vec<T>) -> Vec<T> {
    // Only the stable sort merges runs.
    list.sort();
    list.dedup();
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_known_for_at_least_a_page_and_then_plainly_forgotten() {
        let mut history = History::new(7);
        assert_eq!(history.changes(6, 7).unwrap_err(), Compacted { known_after: 7 });
        assert_eq!(history.changes(7, 7).unwrap().nodes, []);
        let last = 7 + 3 * HISTORY_COMMANDS as u64;
        for generation in 8..=last {
            history.note(generation, vec![Changed::Node(generation)]);
        }
        for from in 7..=last {
            match history.changes(from, last) {
                Ok(changes) => assert!(changes.nodes.iter().copied().eq(from + 1..=last), "{from}"),
                Err(Compacted { known_after }) => {
                    assert!(from < known_after && from + (HISTORY_COMMANDS as u64) < last);
                }
            }
        }
    }

    #[test]
    fn a_page_ends_by_keys_too_and_a_huge_command_is_still_known() {
        let mut history = History::new(0);
        for generation in 1..10 {
            let nodes = (0..HISTORY_KEYS as u64).map(Changed::Node);
            history.note(generation, nodes.collect());
        }
        assert_eq!(history.changes(8, 9).unwrap().nodes.len(), HISTORY_KEYS);
        assert!(history.changes(6, 9).is_err());
    }
}
