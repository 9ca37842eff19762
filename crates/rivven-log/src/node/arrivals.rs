//! [`Arrivals`]: puts the batches of a producer in order before they are paced.
//!
//! A producer has several batches in flight, and a partition takes them only in order. But the network delivers them in
//! any order, and [`Pace`](super::pace::Pace) admits small ones first. A batch that was admitted before its predecessor
//! would use the window that the predecessor waits for. After a pause that window holds a single batch.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rivven_cluster::TopicId;
use tokio::sync::Notify;

use crate::Sequence;

/// Batches that have arrived at this node, and are not yet queued for a round. The calls in flight bound their number.
#[derive(Debug, Default)]
pub(super) struct Arrivals(Mutex<Batches>);

#[derive(Debug, Default)]
struct Batches {
    /// Each is woken when it becomes the first of its producer.
    waiting: BTreeMap<BatchId, Arc<Notify>>,
    last_serial: u64,
}

/// Sorts by partition, producer and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BatchId {
    partition: (TopicId, u32),
    producer: u64,
    number: u64,
    /// Tells a repeated batch from its first copy.
    serial: u64,
}

/// Batch that holds back the later ones of its producer until it is dropped.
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
