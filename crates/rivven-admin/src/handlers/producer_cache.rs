//! [`ProducerCache`]: one producer for each topic to which requests append.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rivven_cluster::{TopicId, transport::TaskGroup};
use rivven_log::Producer;
use rivven_types::internal::lock;
use tokio::time::{Instant, sleep};

/// A cached producer is dropped after it has been unused for this long.
///
/// The time is long because the next append creates a new producer, and a partition remembers only a limited number of
/// producers. With one hour, this node adds at most 24 new producers to a partition per day.
const IDLE_TIME: Duration = Duration::from_hours(1);

/// Interval at which unused producers, and the producers of deleted topics, are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Cached producers, by topic. While the cache is not empty, a background task drops the producers that are no longer
/// needed.
#[derive(Clone, Debug)]
pub(crate) struct ProducerCache<P = Producer>(Arc<Mutex<BTreeMap<TopicId, Cached<P>>>>);

#[derive(Debug)]
struct Cached<P> {
    producer: P,
    used: Instant,
}

impl<P> Default for ProducerCache<P> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<P: Clone + Send + 'static> ProducerCache<P> {
    pub(super) fn get(&self, id: TopicId) -> Option<P> {
        let mut entries = self.entries();
        let cached = entries.get_mut(&id)?;
        cached.used = Instant::now();
        Some(cached.producer.clone())
    }

    /// Caches `producer`, unless a concurrent request has already cached a producer for the topic. Returns the cached
    /// producer.
    pub(super) fn insert(
        &self,
        id: TopicId,
        producer: P,
        tasks: &TaskGroup,
        exists: impl Fn(TopicId) -> bool + Send + 'static,
    ) -> P {
        let mut entries = self.entries();
        if entries.is_empty() {
            tasks.spawn(self.clone().sweep(exists));
        }
        let used = Instant::now();
        entries
            .entry(id)
            .or_insert(Cached { producer, used })
            .producer
            .clone()
    }

    async fn sweep(self, exists: impl Fn(TopicId) -> bool) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            let mut entries = self.entries();
            entries.retain(|id, cached| cached.used.elapsed() < IDLE_TIME && exists(*id));
            if entries.is_empty() {
                return;
            }
        }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<TopicId, Cached<P>>> {
        lock(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn producers_of_any_number_of_topics_stay_until_they_are_idle_or_their_topic_is_deleted() {
        let cache = ProducerCache::default();
        let tasks = TaskGroup::current();
        for _round in 0..2 {
            for id in 0..1_000 {
                cache.insert(TopicId(id), id, &tasks, |id| id != TopicId(7));
            }
            sleep(3 * SWEEP_INTERVAL).await;
            assert_eq!(cache.entries().len(), 999);
            assert_eq!(cache.get(TopicId(0)), Some(0));
            sleep(IDLE_TIME - SWEEP_INTERVAL).await;
            assert_eq!(cache.entries().len(), 1);
            sleep(3 * SWEEP_INTERVAL).await;
            assert!(cache.entries().is_empty());
        }
    }
}
