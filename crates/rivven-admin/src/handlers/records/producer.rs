//! [`ProducerState`]: the sequence numbers of a producer that appends over HTTP.
//!
//! The client keeps the state as a text, and sends it with each append. So nodes keep nothing, and any node makes the
//! same batches with the same numbers from the same request. The leader of a partition then recognises a repeated batch.

use std::{collections::BTreeMap, fmt};

use rivven_cluster::{
    TopicId,
    hashring::key_partition,
    transport::{EntropyError, random_bytes},
};
use rivven_log::{NewRecord, Sequence};

/// Most partitions in a state. A producer that has appended to more continues under a new id.
const MAX_PARTITIONS: usize = 4_096;

/// State of a producer between two appends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProducerState {
    pub(super) topic: TopicId,
    id: u64,
    /// Number of partitions among which the next append chooses. A repeat must choose as the first attempt did, even if
    /// the topic has grown in between.
    partitions: u32,
    /// Partition for the records without a key.
    unkeyed: u32,
    /// Number of records that were appended, by partition.
    appended: BTreeMap<u32, u64>,
}

impl ProducerState {
    /// Producer with a new id, for a topic with at least one partition.
    pub(super) fn new(topic: TopicId, partitions: u32) -> Result<Self, EntropyError> {
        // The id is not 0. Its highest bit is clear, so a partition does not take it for the id of a handle.
        let id = (u64::from_le_bytes(random_bytes()?) >> 1) | 1;
        Ok(Self {
            topic,
            id,
            partitions,
            unkeyed: key_partition(&id.to_le_bytes(), partitions),
            appended: BTreeMap::new(),
        })
    }

    /// Reads the text that [`fmt::Display`] has written.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('.');
        let mut state = Self {
            topic: TopicId(fields.next()?.parse().ok()?),
            id: u64::from_str_radix(fields.next()?, 16).ok()?,
            partitions: fields.next()?.parse().ok()?,
            unkeyed: fields.next()?.parse().ok()?,
            appended: BTreeMap::new(),
        };
        for field in fields.by_ref().take(MAX_PARTITIONS) {
            let (partition, count) = field.split_once('-')?;
            state
                .appended
                .insert(partition.parse().ok()?, count.parse().ok()?);
        }
        let is_valid = state.id != 0 && state.unkeyed < state.partitions && fields.next().is_none();
        is_valid.then_some(state)
    }

    /// State after an append of `counts` records by partition, to a topic that has `partitions` by now.
    pub(super) fn after(
        mut self,
        counts: impl IntoIterator<Item = (u32, u64)>,
        partitions: u32,
    ) -> Result<Self, EntropyError> {
        for (partition, count) in counts {
            let appended = self.appended.entry(partition).or_default();
            *appended = appended.saturating_add(count);
        }
        // This node may not know the newest partitions yet.
        self.partitions = self.partitions.max(partitions);
        self.unkeyed = (self.unkeyed + 1) % self.partitions;
        match self.appended.len() > MAX_PARTITIONS {
            true => Self::new(self.topic, self.partitions),
            false => Ok(self),
        }
    }

    /// Partition that gets `record`. A key has the same partition as with [`rivven_log::Producer`].
    pub(super) fn partition_for(&self, record: &NewRecord) -> u32 {
        let of_key = |key: &[u8]| key_partition(key, self.partitions);
        record.key.as_deref().map_or(self.unkeyed, of_key)
    }

    /// Number of the next batch in `partition`.
    pub(super) fn sequence(&self, partition: u32) -> Sequence {
        Sequence {
            producer: self.id,
            number: self.appended.get(&partition).copied().unwrap_or(0),
        }
    }
}

impl fmt::Display for ProducerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{:x}.{}.{}",
            self.topic.0, self.id, self.partitions, self.unkeyed
        )?;
        let mut appended = self.appended.iter();
        appended.try_for_each(|(partition, count)| write!(f, ".{partition}-{count}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_counts_records_and_takes_turns_among_the_partitions() {
        let first = ProducerState::parse("7.ab.2.1").unwrap();
        assert_eq!(first.partition_for(&NewRecord::new("no key")), 1);
        let second = first.after([(1, 3)], 2).unwrap();
        assert_eq!(second.to_string(), "7.ab.2.0.1-3");
        let third = second.after([(0, 1), (1, 2)], 5).unwrap();
        assert_eq!(third.to_string(), "7.ab.5.1.0-1.1-5");
        assert_eq!(
            [0, 1, 2].map(|partition| third.sequence(partition).number),
            [1, 5, 0]
        );
        assert_eq!(ProducerState::parse(&third.to_string()), Some(third));
    }

    #[test]
    fn a_producer_of_too_many_partitions_begins_again() {
        let full = ProducerState::new(TopicId(7), 5_000).unwrap();
        let full = full
            .after((0..4_096).map(|partition| (partition, 1)), 5_000)
            .unwrap();
        assert_eq!(ProducerState::parse(&full.to_string()).as_ref(), Some(&full));
        assert_eq!(ProducerState::parse(&format!("{full}.4096-1")), None);
        let next = full.clone().after([(4_096, 1)], 5_000).unwrap();
        assert!(next.id != full.id && next.appended.is_empty());
    }

    #[test]
    fn other_texts_are_no_state() {
        for text in [
            "",
            "null",
            "7.ab.2",
            "7.0.2.1",
            "7.ab.0.0",
            "7.ab.2.2",
            "7.ab.2.1.",
            "7.ab.2.1.0--1",
        ] {
            assert_eq!(ProducerState::parse(text), None, "{text}");
        }
    }
}
