//! [`Producers`]: the last batches of each producer, by which a leader recognises repeated ones.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Sequence;

/// Number of producers that a partition remembers. Beyond it, the one that has been silent longest is forgotten.
pub(crate) const MAX_PRODUCERS: usize = 4_096;

/// Number of batches that a producer may have unanswered.
const MAX_UNANSWERED: usize = 5;

/// Producers of a log, by their ids. Every replica derives them from its batches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Producers(BTreeMap<u64, Producer>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Producer {
    /// Number that the next batch must have.
    next: u64,
    /// Last batches, oldest first.
    recent: Vec<Stored>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    number: u64,
    count: u32,
    offset: u64,
}

/// Relation of a batch to the earlier ones of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchOrder {
    Next,
    Repeated { offset: u64 },
    OutOfSequence { expected: u64 },
}

impl Producers {
    /// Records a batch of `count` records at `offset`.
    pub(crate) fn insert(&mut self, sequence: Sequence, count: u32, offset: u64) {
        if self.0.len() >= MAX_PRODUCERS && !self.0.contains_key(&sequence.producer) {
            let last_offset = |producer: &Producer| producer.recent.last().map(|batch| batch.offset);
            let oldest = self.0.iter().min_by_key(|(_, producer)| last_offset(producer));
            if let Some((&id, _)) = oldest {
                self.0.remove(&id);
            }
        }
        let producer = self.0.entry(sequence.producer).or_default();
        let number = sequence.number;
        producer.next = number.saturating_add(count.into());
        if producer.recent.len() >= MAX_UNANSWERED {
            producer.recent.remove(0);
        }
        producer.recent.push(Stored {
            number,
            count,
            offset,
        });
    }

    /// Forgets the batches from `offset` on, so that their producers can send them again.
    ///
    /// Batches before the recent ones need [`Self::rewind`].
    pub(crate) fn truncate(&mut self, offset: u64) {
        self.0.retain(|_, producer| {
            while let Some(removed) = producer.recent.pop_if(|batch| batch.offset >= offset) {
                producer.next = removed.number;
            }
            producer.next > 0
        });
    }

    /// Lets a producer send a truncated batch again, and those after it.
    pub(crate) fn rewind(&mut self, sequence: Sequence) {
        if let Some(producer) = self.0.get_mut(&sequence.producer) {
            producer.next = producer.next.min(sequence.number);
        }
    }

    pub(crate) fn judge(&self, sequence: Sequence, count: u32) -> BatchOrder {
        let producer = self.0.get(&sequence.producer);
        let expected = producer.map_or(0, |producer| producer.next);
        let mut recent = producer.into_iter().flat_map(|producer| &producer.recent);
        match recent.find(|batch| (batch.number, batch.count) == (sequence.number, count)) {
            Some(&Stored { offset, .. }) => BatchOrder::Repeated { offset },
            None if sequence.number == expected => BatchOrder::Next,
            None => BatchOrder::OutOfSequence { expected },
        }
    }

    /// Whether the limits are kept. A decoded value may exceed them.
    pub(crate) fn is_valid(&self) -> bool {
        let is_short = |producer: &Producer| producer.recent.len() <= MAX_UNANSWERED;
        self.0.len() <= MAX_PRODUCERS && self.0.values().all(is_short)
    }
}
