//! [`Producers`]: the last batches of each producer, which let a leader recognise repeated batches.
//!
//! A partition forgets producers that expire or exceed its limit. The next batch of a forgotten producer is refused as
//! out of sequence. The exception is a producer's first batch, which looks like the batch of a new producer. Two rules
//! keep a first batch from being stored twice:
//!
//! - A client marks a first batch that it repeats. The leader refuses it if a producer may have been forgotten since
//!   the first attempt.
//! - Producers other than client handles might not mark their repeats. Such a producer does not expire while the log
//!   has one of its records.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize, Serializer};

use crate::{Sequence, batch::is_handle_id};

/// Most producers that a partition remembers. At this limit, a new producer evicts the producer that has been silent
/// longest.
pub(crate) const MAX_PRODUCERS: usize = 4_096;

/// Number of batches that a producer may have unanswered.
const MAX_UNANSWERED: usize = 5;

/// Default time after which a silent producer is forgotten: twice the longest timeout of a client.
pub(crate) const PRODUCER_EXPIRY: Duration = Duration::from_hours(2 * 24);

/// Largest tolerated difference between the clocks of two leaders.
pub(crate) const CLOCK_MARGIN_MS: u64 = 2_000;

/// Placeholder time of a producer that was decoded without a time. The next [`Producers::expire`] sets the current
/// time.
const UNDATED: u64 = u64::MAX;

/// Producers of a log, which every replica derives from its batches. The [`ProducerTimes`] are encoded separately.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "BTreeMap<u64, Producer>")]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct Producers {
    by_id: BTreeMap<u64, Producer>,
    /// One entry for each producer. The first entry is the producer that has been silent longest.
    by_end: BTreeSet<ProducerEnd>,
    /// Latest time at which a forgotten producer may have appended.
    forgotten_ms: Option<u64>,
    bounds_ms: Option<TimeBounds>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
struct Producer {
    /// Number that the next batch must have.
    next: u64,
    /// Last batches, oldest first.
    recent: Vec<Stored>,
    /// Time of the last batch.
    #[serde(skip)]
    time_ms: u64,
}

/// [`Producer::end`] and id of a producer. Sorts by the end first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(test, derive(Hash))]
struct ProducerEnd {
    end: u64,
    id: u64,
}

/// Times of the producers, stored at the end of a checkpoint. A checkpoint of a release up to 0.1.3 lacks them.
#[derive(Serialize, Deserialize)]
pub(super) struct ProducerTimes {
    forgotten_ms: Option<u64>,
    /// Time of each producer, in the order of their ids.
    times_ms: Vec<u64>,
}

/// Oldest and newest time among all producers. They show without a search that no producer has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct TimeBounds {
    pub(crate) oldest: u64,
    pub(crate) newest: u64,
}

/// Cluster times that decide which producers expire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expiry {
    /// Time that a new batch would get.
    pub(crate) now_ms: u64,
    /// A producer may expire if its last batch is older than this time.
    pub(crate) keep_from_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
struct Stored {
    number: u64,
    count: u32,
    offset: u64,
}

/// Relation of a batch to the earlier batches of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchOrder {
    Next,
    Repeated { offset: u64 },
    OutOfSequence { expected: u64 },
}

impl Producers {
    /// Records a batch of `count` records at `offset`.
    pub(crate) fn insert(&mut self, sequence: Sequence, count: u32, offset: u64, time_ms: u64) {
        let id = sequence.producer;
        if self.by_id.len() >= MAX_PRODUCERS
            && !self.by_id.contains_key(&id)
            && let Some(oldest) = self.by_end.pop_first()
        {
            let evicted_ms = self.by_id.remove(&oldest.id).map(|producer| producer.time_ms);
            self.forgotten_ms = self.forgotten_ms.max(evicted_ms);
        }
        let producer = self.by_id.entry(id).or_default();
        self.by_end.remove(&producer.end_with(id));
        producer.time_ms = time_ms;
        self.bounds_ms = Some(TimeBounds::including(self.bounds_ms, time_ms));
        let number = sequence.number;
        producer.next = number.saturating_add(count.into());
        if producer.recent.len() >= MAX_UNANSWERED {
            producer.recent.remove(0);
        }
        // Most producers have a single batch.
        producer.recent.reserve_exact(1);
        producer.recent.push(Stored {
            number,
            count,
            offset,
        });
        self.by_end.insert(producer.end_with(id));
        self.assert_indexed();
    }

    /// Forgets the expired producers of a log that begins at `start`. Returns whether anything has changed.
    pub(crate) fn expire(&mut self, expiry: Expiry, start: u64) -> bool {
        let Expiry { now_ms, keep_from_ms } = expiry;
        let count = self.by_id.len();
        let mut has_dated = false;
        self.by_id.retain(|id, producer| {
            // A time in the future is either the placeholder `UNDATED`, or comes from a wrong clock.
            has_dated |= producer.time_ms > now_ms;
            producer.time_ms = producer.time_ms.min(now_ms);
            // If a truncation has removed all recent batches, the offsets of the producer's earlier batches are
            // unknown.
            let may_have_records = producer.recent.is_empty() || producer.end() > start;
            let stays = producer.time_ms >= keep_from_ms || may_have_records && !is_handle_id(*id);
            if !stays {
                self.by_end.remove(&producer.end_with(*id));
            }
            stays
        });
        self.assert_indexed();
        // The clocks may have leapt, so an expired producer may have appended a moment ago.
        let has_forgotten = self.by_id.len() < count || self.forgotten_ms > Some(now_ms);
        if has_forgotten {
            self.forgotten_ms = Some(now_ms);
        }
        self.bounds_ms = TimeBounds::of(&self.by_id);
        has_forgotten || has_dated
    }

    pub(super) fn set_times(&mut self, times: ProducerTimes) {
        if times.times_ms.len() == self.by_id.len() {
            self.forgotten_ms = times.forgotten_ms;
            for (producer, time_ms) in self.by_id.values_mut().zip(times.times_ms) {
                producer.time_ms = time_ms;
            }
            self.bounds_ms = TimeBounds::of(&self.by_id);
        }
    }

    /// Forgets the batches from `offset` on, so that their producers can send them again.
    ///
    /// Covers only the recent batches of each producer. Call [`Self::rewind`] for older truncated batches.
    pub(crate) fn truncate(&mut self, offset: u64) {
        let first_beyond = ProducerEnd {
            end: offset.saturating_add(1),
            id: 0,
        };
        for ProducerEnd { id, .. } in self.by_end.split_off(&first_beyond) {
            let Some(mut producer) = self.by_id.remove(&id) else {
                continue;
            };
            while let Some(removed) = producer.recent.pop_if(|batch| batch.offset >= offset) {
                producer.next = removed.number;
            }
            if producer.next > 0 {
                self.by_end.insert(producer.end_with(id));
                self.by_id.insert(id, producer);
            }
        }
        self.assert_indexed();
    }

    /// Lowers a producer's next expected number, so that it can resend a truncated batch and all later batches.
    pub(crate) fn rewind(&mut self, sequence: Sequence) {
        if let Some(producer) = self.by_id.get_mut(&sequence.producer) {
            producer.next = producer.next.min(sequence.number);
        }
    }

    pub(crate) fn judge(&self, sequence: Sequence, count: u32) -> BatchOrder {
        let producer = self.by_id.get(&sequence.producer);
        let expected = producer.map_or(0, |producer| producer.next);
        let mut recent = producer.into_iter().flat_map(|producer| &producer.recent);
        match recent.find(|batch| (batch.number, batch.count) == (sequence.number, count)) {
            Some(&Stored { offset, .. }) => BatchOrder::Repeated { offset },
            None if sequence.number == expected => BatchOrder::Next,
            None => BatchOrder::OutOfSequence { expected },
        }
    }

    /// Whether the producer `id` is unknown, but may have appended within the last `age_ms` and been forgotten since.
    pub(crate) fn may_have_forgotten(&self, id: u64, age_ms: u64, now_ms: u64) -> bool {
        let sent_ms = now_ms.saturating_sub(age_ms.saturating_add(CLOCK_MARGIN_MS));
        // A refilled replica does not know which producers its source had forgotten, so the age alone must suffice.
        let is_expired = Duration::from_millis(age_ms) >= PRODUCER_EXPIRY;
        !self.by_id.contains_key(&id) && (is_expired || self.forgotten_ms >= Some(sent_ms))
    }

    pub(crate) const fn bounds_ms(&self) -> Option<TimeBounds> {
        self.bounds_ms
    }

    pub(super) fn times(&self) -> ProducerTimes {
        ProducerTimes {
            forgotten_ms: self.forgotten_ms,
            times_ms: self.by_id.values().map(|producer| producer.time_ms).collect(),
        }
    }

    /// Whether the numbers of producers and recent batches are within their limits. A decoded value may exceed them.
    pub(crate) fn is_valid(&self) -> bool {
        let is_short = |producer: &Producer| producer.recent.len() <= MAX_UNANSWERED;
        self.by_id.len() <= MAX_PRODUCERS && self.by_id.values().all(is_short)
    }

    /// Asserts that `by_end` keeps up with `by_id`. A producer that is missing from `by_end` would be neither evicted
    /// nor truncated. This holds for decoded values too, because `by_end` is derived and never stored.
    fn assert_indexed(&self) {
        debug_assert_eq!(
            self.by_end.len(),
            self.by_id.len(),
            "each producer has exactly one entry in `by_end`"
        );
    }
}

impl TimeBounds {
    fn of(producers: &BTreeMap<u64, Producer>) -> Option<Self> {
        let include = |bounds, producer: &Producer| Some(Self::including(bounds, producer.time_ms));
        producers.values().fold(None, include)
    }

    fn including(bounds: Option<Self>, time_ms: u64) -> Self {
        Self {
            oldest: bounds.map_or(time_ms, |bounds| bounds.oldest.min(time_ms)),
            newest: bounds.map_or(time_ms, |bounds| bounds.newest.max(time_ms)),
        }
    }
}

impl Producer {
    /// Offset after the producer's last batch, or 0 if no batch is remembered.
    fn end(&self) -> u64 {
        let last = self.recent.last();
        last.map_or(0, |batch| batch.offset.saturating_add(batch.count.into()))
    }

    /// Entry of [`Producers::by_end`] for this producer, whose id is `id`.
    fn end_with(&self, id: u64) -> ProducerEnd {
        ProducerEnd { end: self.end(), id }
    }
}

impl From<BTreeMap<u64, Producer>> for Producers {
    fn from(mut by_id: BTreeMap<u64, Producer>) -> Self {
        by_id.values_mut().for_each(|producer| producer.time_ms = UNDATED);
        Self {
            by_end: by_id
                .iter()
                .map(|(id, producer)| producer.end_with(*id))
                .collect(),
            forgotten_ms: (by_id.len() >= MAX_PRODUCERS).then_some(UNDATED),
            bounds_ms: TimeBounds::of(&by_id),
            by_id,
        }
    }
}

impl Serialize for Producers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_id.serialize(serializer)
    }
}
