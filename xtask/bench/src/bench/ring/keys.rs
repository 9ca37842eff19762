//! Keys of the lookups, the same pairs in the same order in every run, and time measurement.

use std::time::Duration;

use rivven_types::internal::SplitMix64;
use tokio::time::Instant;

/// Number of topics, and of partitions per topic.
const TOPICS: u32 = 1_000;
const PARTITIONS: u32 = 100;

/// Total number of pairs.
pub(super) const COUNT: usize = (TOPICS * PARTITIONS) as usize;

/// Pairs of topic and partition, shuffled so that consecutive lookups share no cache lines.
pub(super) struct Keys {
    topics: Vec<String>,
    order: Vec<(u32, u32)>,
}

impl Keys {
    pub(super) fn new() -> Self {
        let topics = (0..TOPICS)
            .map(|i| format!("team{}.orders.region-{i}", i % 37))
            .collect();
        let pairs = (0..TOPICS).flat_map(|topic| (0..PARTITIONS).map(move |partition| (topic, partition)));
        let mut order: Vec<_> = pairs.collect();
        // Fisher-Yates shuffle.
        let mut random = SplitMix64(1);
        for last in (1..order.len()).rev() {
            let other = usize::try_from(random.below(last as u64 + 1)).unwrap_or(0);
            order.swap(last, other);
        }
        Self { topics, order }
    }

    /// All pairs, each with the number of its topic.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &str, u32)> {
        self.order.iter().filter_map(|(topic, partition)| {
            let number = *topic as usize;
            self.topics
                .get(number)
                .map(|topic| (number, topic.as_str(), *partition))
        })
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        self.topics.iter().map(String::as_str)
    }
}

/// Time per key in nanoseconds, from the fastest of `passes` runs of `pass` over all keys.
pub(super) fn per_key(passes: u32, mut pass: impl FnMut()) -> f64 {
    let fastest = (0..passes).map(|_| time(&mut pass)).min().unwrap_or_default();
    fastest.as_secs_f64() * 1e9 / COUNT as f64
}

/// Duration of the fastest of `passes` runs of `pass`, in milliseconds.
pub(super) fn millis(passes: u32, mut pass: impl FnMut()) -> f64 {
    let fastest = (0..passes).map(|_| time(&mut pass)).min().unwrap_or_default();
    fastest.as_secs_f64() * 1e3
}

fn time(pass: &mut impl FnMut()) -> Duration {
    let start = Instant::now();
    pass();
    start.elapsed()
}
