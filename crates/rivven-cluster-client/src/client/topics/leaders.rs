//! [`TopicLeaders`]: all leaders of one topic.

use std::collections::{BTreeMap, BTreeSet};

use rivven_partition::{LeaderEpoch, Partition, PartitionMap, TopicId};
use rivven_types::{NodeId, PeerAddr};
use serde::{Deserialize, Serialize};

use crate::{LeaderError, PartitionLeader};

/// Leader of a partition, if it has one, and the leader epoch.
pub(super) type Leadership = (Option<NodeId>, LeaderEpoch);

/// Application addresses of nodes, by name.
pub(super) type Endpoints = BTreeMap<NodeId, BTreeMap<String, PeerAddr>>;

/// Leaders of one topic's partitions at one generation of the assignments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicLeaders {
    pub(super) topic: String,
    pub(super) generation: u64,
    /// `None` if the topic does not exist.
    pub(super) partitions: Option<Vec<Leadership>>,
    /// Endpoints of the leaders.
    pub(super) endpoints: Endpoints,
    pub(super) id: Option<TopicId>,
}

impl TopicLeaders {
    pub(super) fn of(map: &PartitionMap, topic: String) -> Self {
        let found = map.topic(&topic);
        let partitions = found.map(|found| found.partitions().map(leadership).collect::<Vec<_>>());
        Self {
            endpoints: endpoints(map, nodes(partitions.iter().flatten())),
            generation: map.generation(),
            partitions,
            id: found.map(|found| found.id),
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
    /// exist.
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

pub(super) fn leadership(partition: Partition<'_>) -> Leadership {
    (partition.leader(), partition.leader_epoch())
}

/// Distinct leaders of partitions.
pub(super) fn nodes<'a>(partitions: impl Iterator<Item = &'a Leadership>) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    // Unlike `collect`, this does not sort all partitions.
    nodes.extend(partitions.filter_map(|(node, _)| *node));
    nodes
}

/// Endpoints that `nodes` have registered.
pub(super) fn endpoints(map: &PartitionMap, nodes: BTreeSet<NodeId>) -> Endpoints {
    let registered = |node| Some((node, map.node(node)?.registration.endpoints.clone()));
    nodes.into_iter().filter_map(registered).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are part of the wire format, see `docs/formats/cluster.md`.
    #[test]
    fn the_id_follows_the_leaders() {
        let leaders = TopicLeaders {
            topic: "t".into(),
            generation: 9,
            partitions: Some(vec![(Some(2), LeaderEpoch(3))]),
            endpoints: BTreeMap::new(),
            id: Some(TopicId(7)),
        };
        let bytes = postcard::to_vec(&leaders).unwrap();
        assert_eq!(bytes, b"\x01t\x09\x01\x01\x01\x02\x03\0\x01\x07");
        assert_eq!(postcard::from_bytes::<TopicLeaders>(&bytes).unwrap(), leaders);
    }
}
