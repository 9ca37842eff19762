//! [`Streams`]: the last figures of the records and groups on this node, and the rates at which clients append.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use rivven_transport_rpc::internal::lock;
use tokio::time::Instant;

use crate::{GroupStatus, ProblemKind, StoreStatus, TopicStatus, catalogue::problems::Problems};

/// Most topics, and most groups, in the report of a node.
const MAX_ROWS: usize = 200;

/// Free space from which a disk is never nearly full. A smaller disk is so with a tenth of its size.
const AMPLE_BYTES: u64 = 1 << 30;

/// Time for which a client may append ahead of its rate.
const BURST: Duration = Duration::from_secs(1);

/// Number of clients from which those that owe nothing are forgotten.
const MAX_IDLE_CLIENTS: usize = 1_024;

/// State that `rivven-log`, `rivven-group`, the admin API and the health report share.
#[derive(Debug, Default)]
pub struct Streams {
    store: Mutex<(Option<StoreStatus>, Vec<TopicStatus>)>,
    groups: Mutex<Vec<GroupStatus>>,
    /// Time until which each client has used up its rate.
    used_until: Mutex<BTreeMap<String, Instant>>,
}

impl Streams {
    /// Replaces the figures of the store, and notes whether its disk is nearly full.
    pub fn set_store(&self, store: StoreStatus, mut topics: Vec<TopicStatus>, problems: &Problems) {
        let space = store.free_bytes.zip(store.disk_bytes);
        let low = space.filter(|(free, size)| *free < AMPLE_BYTES.min(size / 10));
        let message = |(free, size): (u64, u64)| {
            let [free, size, used] = [free, size, store.bytes].map(|bytes| bytes >> 20);
            format!(
                "the disk of its records has {free} of {size} MiB left, and they take {used} MiB; free some space, or \
                 lower `retention-time` or `retention-size` of the topics"
            )
        };
        problems.note(ProblemKind::StoreNearlyFull, low.map(message));
        topics.sort_by_key(|topic| std::cmp::Reverse((topic.lag, topic.bytes)));
        topics.truncate(MAX_ROWS);
        *lock(&self.store) = (Some(store), topics);
    }

    /// Replaces the figures of the groups.
    pub fn set_groups(&self, mut groups: Vec<GroupStatus>) {
        groups.sort_by_key(|group| std::cmp::Reverse((group.lag, group.members)));
        groups.truncate(MAX_ROWS);
        *lock(&self.groups) = groups;
    }

    /// Last figures of the store and its topics.
    pub fn store(&self) -> (Option<StoreStatus>, Vec<TopicStatus>) {
        lock(&self.store).clone()
    }

    /// Last figures of the groups.
    pub fn groups(&self) -> Vec<GroupStatus> {
        lock(&self.groups).clone()
    }

    /// Counts an append against the `rate` of `client`, in bytes per second, unless that is used up.
    pub fn admit(&self, client: &str, bytes: u64, rate: u64) -> bool {
        let now = Instant::now();
        let mut clients = lock(&self.used_until);
        if clients.len() >= MAX_IDLE_CLIENTS && !clients.contains_key(client) {
            clients.retain(|_, until| *until > now);
        }
        let until = clients.entry(client.to_owned()).or_insert(now);
        let is_admitted = *until < now + BURST;
        if is_admitted {
            *until = now.max(*until) + Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1));
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_client_gets_its_rate_and_a_refused_append_costs_nothing() {
        let streams = Streams::default();
        let admitted = |client| (0..100).filter(|_| streams.admit(client, 100, 1_000)).count();
        assert_eq!([admitted("a"), admitted("a"), admitted("b")], [10, 0, 10]);
        tokio::time::advance(Duration::from_millis(500)).await;
        assert_eq!(admitted("a"), 5);
    }
}
