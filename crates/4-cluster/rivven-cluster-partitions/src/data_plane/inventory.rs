//! [`Inventory`]: the file in which a node remembers the replicas of its data plane, and whether it stopped cleanly.

use std::collections::{BTreeMap, BTreeSet};

use rivven_partition::{Position, Start, TopicId, TopicName};
use rivven_types::BootEpoch;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::duty::{PartitionKey, Replica};

/// Name of the file in the data directory.
pub(super) const FILE: &str = "replicas";

/// Replicas that the data plane may hold data of. Losing the file is safe: the next start counts as one after a crash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inventory {
    /// Present only from a clean stop until the next start writes the file.
    pub(super) clean_stop: Option<CleanStop>,
    /// Name and partition numbers of each topic.
    topics: BTreeMap<TopicId, (String, BTreeSet<u32>)>,
}

/// Proof that a process flushed all its data before it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CleanStop {
    pub(super) start: Start,
    /// First start after the last crash.
    pub(super) intact_since: BootEpoch,
    /// [`digest`] of the positions that the process left.
    pub(super) digest: u64,
}

impl CleanStop {
    /// Whether the process `start` directly follows this stop, and finds the data as it was left.
    pub(super) fn is_continued_by(&self, start: Start, digest: u64) -> bool {
        self.start.instance == start.instance
            && self.start.boot_epoch.0.checked_add(1) == Some(start.boot_epoch.0)
            && self.digest == digest
    }
}

/// Hash of the positions of a data plane. Empty replicas count as missing ones.
pub(super) fn digest(positions: Option<&[(PartitionKey, Position)]>) -> u64 {
    let mut hash = Xxh3::new();
    for ((topic, partition), position) in positions.unwrap_or_default() {
        if *position != Position::EMPTY {
            for number in [topic.0, (*partition).into(), position.epoch.0, position.offset] {
                hash.update(&number.to_le_bytes());
            }
        }
    }
    hash.digest()
}

impl Inventory {
    /// Adds a replica. Returns whether it is new.
    pub(super) fn insert(&mut self, replica: &Replica) -> bool {
        let new = || (replica.topic.to_string(), BTreeSet::new());
        let (_, partitions) = self.topics.entry(replica.topic_id).or_insert_with(new);
        partitions.insert(replica.partition)
    }

    /// Removes a replica. Returns whether it was listed.
    pub(super) fn remove(&mut self, (topic, partition): PartitionKey) -> bool {
        let Some((_, partitions)) = self.topics.get_mut(&topic) else {
            return false;
        };
        let removed = partitions.remove(&partition);
        if partitions.is_empty() {
            self.topics.remove(&topic);
        }
        removed
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = PartitionKey> {
        let topics = self.topics.iter();
        topics.flat_map(|(id, (_, partitions))| partitions.iter().map(|partition| (*id, *partition)))
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = Replica> {
        self.topics.iter().flat_map(|(id, (name, partitions))| {
            let topic = TopicName::new(name).ok();
            partitions.iter().filter_map(move |partition| {
                Some(Replica {
                    topic: topic.clone()?,
                    topic_id: *id,
                    partition: *partition,
                })
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use rivven_partition::LeaderEpoch;
    use rivven_types::InstanceId;

    use super::*;
    use crate::data_plane::sealed::{decode, encode};

    fn start(disk: u8, boot: u64) -> Start {
        Start {
            node: 1,
            instance: InstanceId::from_random([disk; 16]),
            boot_epoch: BootEpoch(boot),
        }
    }

    #[test]
    fn the_file_keeps_its_format_and_every_damage_is_noticed() {
        let replica = Replica {
            topic: TopicName::new("t").unwrap(),
            topic_id: TopicId(7),
            partition: 3,
        };
        let mut inventory = Inventory::default();
        assert!(inventory.insert(&replica) && !inventory.insert(&replica));
        let bytes = encode(&inventory).unwrap();
        assert_eq!(bytes[..bytes.len() - 8], [0, 0, 1, 7, 1, b't', 1, 3]);
        assert!(
            decode::<Inventory>(&bytes)
                .unwrap()
                .replicas()
                .eq([replica.clone()])
        );
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(decode::<Inventory>(&flipped), None);
            assert_eq!(decode::<Inventory>(&bytes[..at]), None);
        }
        assert!(inventory.remove(replica.key()));
        assert_eq!(inventory, Inventory::default());
    }

    #[test]
    fn a_clean_stop_counts_only_for_the_next_start_with_the_same_data() {
        let at = |offset| digest(Some(&[((TopicId(0), 0), Position::new(LeaderEpoch(1), offset))]));
        let stop = CleanStop {
            start: start(1, 4),
            intact_since: BootEpoch(2),
            digest: at(100),
        };
        assert!(stop.is_continued_by(start(1, 5), at(100)));
        assert!(!stop.is_continued_by(start(1, 5), at(50)), "the log is shorter");
        assert!(!stop.is_continued_by(start(1, 6), at(100)), "a start in between");
        assert!(
            !stop.is_continued_by(start(2, 5), at(100)),
            "another data directory"
        );
    }
}
