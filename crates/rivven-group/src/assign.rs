//! The assignor: gives the members even shares, and moves as few partitions as possible. Pure.
//!
//! Topics with the same subscribers form a *pool*. Each pool is divided among its subscribers, so that their numbers of
//! partitions differ by at most one. If all members have the same subscription, there is one pool and the shares are
//! even. Otherwise the shares are even only within each pool.

use std::collections::BTreeMap;

use rivven_cluster::TopicId;

use crate::{
    planted::is_planted,
    types::{Grants, MAX_SHARE, PartitionId, Sources},
};

/// Id and number of partitions of each subscribed topic; `None` if it does not exist.
pub(crate) type Topics = BTreeMap<String, Option<(TopicId, u32)>>;

/// Returns the id and the number of partitions of a topic.
pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<(TopicId, u32)>;

/// One member, as the assignor sees it.
pub(crate) struct Share<'a> {
    pub(crate) sources: &'a Sources,
    /// Partitions that the member currently works on. The assignor moves these last. `None` if the member works on its
    /// whole target.
    pub(crate) granted: Option<&'a Grants>,
    /// Partitions that the member should own, sorted. The assignor reads its previous result here, and replaces it.
    pub(crate) target: &'a mut Vec<PartitionId>,
}

impl Share<'_> {
    fn works_on(&self, partition: &PartitionId) -> bool {
        self.granted.is_none_or(|granted| granted.contains_key(partition))
    }
}

/// Partitions with the same subscribers.
#[derive(Default)]
struct Pool {
    /// Positions of the subscribers among the shares, ascending.
    members: Vec<usize>,
    /// Partitions of the pool. An entry becomes `None` once it is given to a member.
    free: Vec<Option<PartitionId>>,
    /// Previous targets, as pairs of a member and a position in `free`, sorted by member.
    previous: Vec<(usize, usize)>,
}

/// Position of the partitions of a topic, or of the shards.
struct Span {
    topic: Option<TopicId>,
    pool: usize,
    first: usize,
    count: u32,
}

/// Replaces the target of every share. Idempotent: a second run on the result changes nothing.
pub(crate) fn assign(shares: &mut [Share<'_>], topics: &Topics) {
    let (mut pools, spans) = pools(shares, topics);
    for (member, share) in shares.iter_mut().enumerate() {
        for partition in share.target.drain(..) {
            if let Ok(found) = spans.binary_search_by_key(&partition.topic, |span| span.topic)
                && let Some(span) = spans.get(found).filter(|span| partition.number < span.count)
                && let Some(pool) = pools.get_mut(span.pool)
                && !is_planted("group-not-sticky")
            {
                let position = span.first + partition.number as usize;
                pool.previous.push((member, position));
            }
        }
    }
    for pool in pools {
        pool.divide(shares);
    }
    for share in shares {
        share.target.sort_unstable();
    }
}

/// Forms the pools, with all partitions free. The spans are sorted by topic.
fn pools(shares: &[Share<'_>], topics: &Topics) -> (Vec<Pool>, Vec<Span>) {
    let mut classes: BTreeMap<&Sources, Vec<usize>> = BTreeMap::new();
    for (member, share) in shares.iter().enumerate() {
        classes.entry(share.sources).or_default().push(member);
    }
    // A class is a distinct subscription. For each topic, collect its number of partitions and its classes.
    let mut wanted: BTreeMap<Option<TopicId>, (u32, Vec<&Sources>)> = BTreeMap::new();
    for &class in classes.keys() {
        let mut want = |topic, count| wanted.entry(topic).or_insert((count, Vec::new())).1.push(class);
        match class {
            // Classes are sorted, so the smallest count comes first.
            Sources::Shards(count) => want(None, *count),
            Sources::Topics(_) => {
                let existing = class.topics().filter_map(|name| *topics.get(name)?);
                existing.for_each(|(id, count)| want(Some(id), count));
            }
        }
    }
    let mut pools = Vec::<Pool>::new();
    let mut spans = Vec::new();
    let mut known = BTreeMap::new();
    for (topic, (count, subscribers)) in wanted {
        // Classes are compared by address, which is cheap. The order of this map has no effect.
        let key: Vec<_> = subscribers
            .iter()
            .map(|class| std::ptr::from_ref(*class))
            .collect();
        let index = *known.entry(key).or_insert_with(|| {
            let mut pool = Pool::default();
            let members = subscribers.iter().filter_map(|class| classes.get(class));
            pool.members.extend(members.flatten());
            pool.members.sort_unstable();
            pool.members.dedup();
            pools.push(pool);
            pools.len() - 1
        });
        if let Some(Pool { free, .. }) = pools.get_mut(index) {
            let pool = index;
            let first = free.len();
            spans.push(Span {
                topic,
                pool,
                first,
                count,
            });
            free.extend((0..count).map(|number| Some(PartitionId { topic, number })));
        }
    }
    (pools, spans)
}

impl Pool {
    /// Adds the partitions of this pool to the targets of its members.
    fn divide(mut self, shares: &mut [Share<'_>]) {
        let least = self.free.len() / self.members.len();
        let extras = self.free.len() % self.members.len();
        let mut previous = self.previous.chunk_by_mut(|a, b| a.0 == b.0).peekable();
        let mut parts = Vec::with_capacity(self.members.len());
        for &member in &self.members {
            let mut had: &mut [(usize, usize)] = &mut [];
            // Skips members that no longer subscribe.
            while let Some(next) =
                previous.next_if(|next| next.first().is_some_and(|first| first.0 <= member))
            {
                if next.first().is_some_and(|first| first.0 == member) {
                    had = next;
                }
            }
            let Some(share) = shares.get(member) else { continue };
            let partitions = had.iter().filter_map(|(_, at)| self.free.get(*at)?.as_ref());
            let works_on_more = partitions
                .filter(|partition| share.works_on(partition))
                .nth(least)
                .is_some();
            // If the pool does not divide evenly, an extra partition stays with its owner. Any other extra partition
            // goes to the member with the fewest partitions from other pools.
            let rank = (!works_on_more, had.len() <= least, share.target.len());
            parts.push((rank, member, had));
        }
        parts.sort_by_key(|(rank, ..)| *rank);

        let mut hungry = Vec::new();
        for (place, (_, member, had)) in parts.into_iter().enumerate() {
            let Some(share) = shares.get_mut(member) else {
                continue;
            };
            let goal = MAX_SHARE.min(share.target.len() + least + usize::from(place < extras));
            if had.len() > goal - share.target.len() {
                // The partitions at the end of this order move away. Partitions that are not granted yet move first,
                // then the highest partition numbers across all topics.
                had.sort_by_cached_key(|(_, at)| {
                    let partition = self.free.get(*at).copied().flatten();
                    partition.map(|partition| (!share.works_on(&partition), partition.number))
                });
            }
            let kept = had.iter().filter_map(|(_, at)| self.free.get_mut(*at)?.take());
            let missing = goal - share.target.len();
            share.target.reserve(missing);
            share.target.extend(kept.take(missing));
            if share.target.len() < goal {
                hungry.push((member, goal));
            }
        }
        // Deal the free partitions round-robin, so that the partitions of one topic spread over the members.
        let mut free = self.free.into_iter().flatten();
        while !hungry.is_empty() {
            hungry.retain(|&(member, goal)| {
                let dealt = shares.get_mut(member).zip(free.next());
                dealt.is_some_and(|(share, partition)| {
                    share.target.push(partition);
                    share.target.len() < goal
                })
            });
        }
    }
}

/// Runs the assignor on the shares of members that all subscribe to `topics` topics of `partitions` partitions. For
/// benchmarks; not part of the API.
pub fn assign_alike(targets: &mut [Vec<PartitionId>], topics: u64, partitions: u32) {
    let topics: Topics = (0..topics)
        .map(|id| (format!("topic-{id}"), Some((TopicId(id), partitions))))
        .collect();
    let sources = &Sources::of_topics(topics.keys());
    let shares = targets.iter_mut().map(|target| Share {
        sources,
        granted: None,
        target,
    });
    assign(&mut shares.collect::<Vec<_>>(), &topics);
}
