//! [`Arrivals`]: puts the batches of each producer in order before they enter flow control.
//!
//! A partition accepts the batches of a producer only in order. But the network can reorder them, and so can the flow
//! control, [`Pace`](super::pace::Pace), which admits small batches first.
//!
//! Without this module, batch 2 could be admitted first and fill the flow-control window. Batch 2 would then wait for
//! batch 1, while batch 1 waits for room in the window. One batch is enough to fill the window after an idle period.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rivven_cluster::TopicId;
use tokio::sync::Notify;

use crate::Sequence;

/// Batches that have arrived at this node, and are not yet queued for writing. Their number is bounded by the number of
/// calls in flight.
#[derive(Debug, Default)]
pub(super) struct Arrivals(Mutex<Batches>);

#[derive(Debug, Default)]
struct Batches {
    /// Waiting batches. A batch is woken when no earlier batch of its producer is left.
    waiting: BTreeMap<BatchId, Arc<Notify>>,
    last_serial: u64,
}

/// Identifies a batch. Ids sort by partition, then producer, then sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BatchId {
    partition: (TopicId, u32),
    producer: u64,
    number: u64,
    /// Unique number of this arrival. It keeps the ids distinct if a batch and its retry are waiting at the same time.
    serial: u64,
}

/// Guard for an arrived batch. Later batches of the same producer wait until this guard is dropped.
pub(super) struct Arrival<'a> {
    arrivals: &'a Arrivals,
    id: BatchId,
    wake: Arc<Notify>,
}

impl Arrivals {
    pub(super) fn add(&self, partition: (TopicId, u32), sequence: Sequence) -> Arrival<'_> {
        let mut batches = self.batches();
        batches.last_serial += 1;
        let id = BatchId {
            partition,
            producer: sequence.producer,
            number: sequence.number,
            serial: batches.last_serial,
        };
        let wake = Arc::new(Notify::new());
        batches.waiting.insert(id, Arc::clone(&wake));
        Arrival {
            arrivals: self,
            id,
            wake,
        }
    }

    fn batches(&self) -> MutexGuard<'_, Batches> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Arrival<'_> {
    /// Waits until no earlier batch of the producer is left. Cancel safe.
    pub(super) async fn wait_for_earlier(&self) {
        while self.has_earlier() {
            self.wake.notified().await;
        }
    }

    fn has_earlier(&self) -> bool {
        let batches = self.arrivals.batches();
        let before = batches.waiting.range(..self.id).next_back();
        before.is_some_and(|(id, _)| id.has_producer_of(&self.id))
    }
}

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        let mut batches = self.arrivals.batches();
        batches.waiting.remove(&self.id);
        let after = batches.waiting.range(self.id..).next();
        if let Some((_, wake)) = after.filter(|(id, _)| id.has_producer_of(&self.id)) {
            wake.notify_one();
        }
    }
}

impl BatchId {
    fn has_producer_of(&self, other: &Self) -> bool {
        self.partition == other.partition && self.producer == other.producer
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_batch_waits_only_for_the_earlier_ones_of_its_producer_and_partition() {
        let arrivals = Arrivals::default();
        let add = |partition, producer, number| {
            arrivals.add((TopicId(1), partition), Sequence { producer, number })
        };
        let third = add(0, 1, 30);
        let first = add(0, 1, 10);
        let second = add(0, 1, 20);
        for free in [&first, &add(0, 2, 40), &add(1, 1, 40)] {
            assert!(free.wait_for_earlier().now_or_never().is_some());
        }
        let mut waiting = pin!(third.wait_for_earlier());
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(second);
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(first);
        assert!(waiting.now_or_never().is_some());
        assert_eq!(arrivals.batches().waiting.len(), 1);
    }
}
