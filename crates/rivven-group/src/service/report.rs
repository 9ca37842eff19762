//! Figures of the groups for the status and the metrics. Each node counts the lag of the partitions that it leads, from
//! its own copy of the keys, so no call is needed.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    Consistency, GroupStatus, PartitionManager, ProblemKind, TopicId,
    services::{self, ServiceBudget, ServiceFinding, ServiceReport},
};
use tokio::time::{Instant, sleep};

use super::state::{LAG, Service};
use crate::{
    error::GroupError,
    groups::group_names,
    lock,
    record::{active_key, decode_offset, offsets_prefix, partition_of},
};

/// Shortest pause between two reports, and its multiple of the time that one takes.
const PAUSE: Duration = Duration::from_secs(5);
const PAUSE_FACTOR: u32 = 100;

/// Time after which a group with members is named, if it has not committed waiting records.
const STALL_LIMIT: Duration = Duration::from_secs(300);

/// Group, topic and partition.
type Key = (String, TopicId, u32);

/// Offsets of groups with members that are not at the end of their partition, each with the time since which it is unchanged.
#[derive(Default)]
struct Waiting(BTreeMap<Key, (u64, Instant)>);

impl Waiting {
    /// Replaces the offsets. Returns one that has not changed for too long.
    fn update(&mut self, now: Instant, offsets: Vec<(Key, u64)>) -> Option<&Key> {
        let since = |key: &Key, offset| {
            self.0
                .get(key)
                .filter(|known| known.0 == offset)
                .map_or(now, |known| known.1)
        };
        let offsets = offsets
            .into_iter()
            .map(|(key, offset)| (since(&key, offset), key, offset));
        self.0 = offsets
            .map(|(since, key, offset)| (key, (offset, since)))
            .collect();
        let mut stalled = self
            .0
            .iter()
            .filter(|(_, (_, since))| now - *since >= STALL_LIMIT);
        stalled.next().map(|(key, _)| key)
    }
}

/// The groups as a service of the cluster, with their last report. Their data is keys, and their coordinator is a
/// singleton, so backups and shutdowns need nothing further.
#[derive(Default)]
struct Figures(Mutex<ServiceReport>);

impl services::Service for Figures {
    fn name(&self) -> &str {
        "rivven-group"
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        lock(&self.0).clone()
    }
}

/// Runs until the node stops.
pub(super) async fn run(service: Arc<Service>, partitions: PartitionManager) {
    let figures = Arc::new(Figures::default());
    let added = service
        .cluster
        .upgrade()
        .map(|cluster| cluster.add_service(figures.clone()));
    if let Some(Err(error)) = added {
        tracing::warn!(%error, "the status will lack the groups");
    }
    let mut waiting = Waiting::default();
    let mut gauges = Vec::new();
    let mut pause = PAUSE;
    loop {
        sleep(pause).await;
        let began = Instant::now();
        // The figures of a node that cannot read its keys are left out.
        let (mut groups, offsets) = lags(&service, &partitions).await.unwrap_or_default();
        pause = (PAUSE_FACTOR * began.elapsed()).clamp(PAUSE, 12 * PAUSE);
        let gone = gauges
            .drain(..)
            .filter(|name| !groups.contains_key(name))
            .map(|name| (name, 0));
        for (name, lag) in gone.chain(groups.iter().map(|(name, group)| (name.clone(), group.lag))) {
            metrics::gauge!(LAG, "group" => name).set(lag as f64);
        }
        gauges.extend(groups.keys().cloned());
        let stalled = waiting.update(Instant::now(), offsets).and_then(|(group, topic, partition)| {
            let topic = partitions.assignments().topic_of(*topic)?.name.to_string();
            Some(format!(
                "group {group} has members, but its offset of {topic}/{partition} is not at the end, and has not moved \
                 for five minutes; `rivven-node group describe {group}` names the owner"
            ))
        });
        let stalled = add_members(&service, &mut groups).or(stalled);
        let named = groups.into_iter().map(|(name, mut group)| {
            group.name = name;
            group
        });
        let mut report = ServiceReport::default();
        report.built_in.groups = named.collect();
        report.built_in.limit();
        report
            .findings
            .extend(stalled.map(|message| ServiceFinding::of(ProblemKind::GroupStalled, message)));
        *lock(&figures.0) = report;
    }
}

/// Lag of each group in the partitions that this node leads, and the offsets that members should move.
async fn lags(
    service: &Service,
    partitions: &PartitionManager,
) -> Result<(BTreeMap<String, GroupStatus>, Vec<(Key, u64)>), GroupError> {
    let kv = &service.kv;
    let me = service.cluster.me().node;
    let mut groups = BTreeMap::<_, GroupStatus>::new();
    let mut waiting = Vec::new();
    if partitions.assignments().leaders_of(me) == 0 {
        return Ok((groups, waiting));
    }
    for name in group_names(kv, Consistency::Stale).await? {
        let prefix = offsets_prefix(&name);
        let entries = kv.list(&prefix, usize::MAX, Consistency::Stale).await?;
        let has_members = kv.get(&active_key(&name), Consistency::Stale).await?.is_some();
        let map = partitions.assignments();
        let cluster = service.cluster.upgrade();
        let mut topics = BTreeMap::<TopicId, BTreeMap<u32, u64>>::new();
        for (key, entry) in &entries {
            if let Some(partition) = key.strip_prefix(&prefix).and_then(partition_of)
                && let Some(topic) = partition.topic
                && let Ok(offset) = decode_offset(key, &entry.value)
            {
                topics
                    .entry(topic)
                    .or_default()
                    .insert(partition.number, offset.position);
            }
        }
        for (topic, offsets) in topics {
            let count = map.topic_of(topic).map_or(0, |found| found.partition_count());
            let led_end = |number| {
                map.partition_of(topic, number)
                    .filter(|found| found.leader() == Some(me))?;
                Some(cluster.as_ref()?.extent((topic, number))?.acknowledged.offset)
            };
            for number in 0..count {
                let Some(end) = led_end(number) else { continue };
                // A partition without an offset, such as one that was added, is unread.
                let offset = offsets.get(&number).copied();
                groups.entry(name.clone()).or_default().lag += end.saturating_sub(offset.unwrap_or(0));
                let behind = offset.filter(|offset| has_members && *offset != end);
                waiting.extend(behind.map(|offset| ((name.clone(), topic, number), offset)));
            }
        }
    }
    Ok((groups, waiting))
}

/// Adds the numbers of members, if this node is the coordinator. Returns the message about one that takes no claims.
fn add_members(service: &Service, groups: &mut BTreeMap<String, GroupStatus>) -> Option<String> {
    let active = lock(&service.active).clone()?;
    let state = lock(&active.state);
    for (name, members) in state.core.sizes() {
        groups.entry(name.to_owned()).or_default().members = members as u64;
    }
    let ((group, member), count) = state.untaken.first_key_value()?;
    Some(format!(
        "worker {member} of group {group} leaves {count} of its claims untaken, so nobody works on them; restart it, or \
         give it a `progress_timeout`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_offset_that_stays_behind_for_the_whole_limit_is_stalled() {
        let mut waiting = Waiting::default();
        let began = Instant::now();
        let key = ("billing".to_owned(), TopicId(1), 0);
        let mut is_stalled = |seconds, offset: Option<u64>| {
            let offsets = Vec::from_iter(offset.map(|offset| (key.clone(), offset)));
            waiting
                .update(began + Duration::from_secs(seconds), offsets)
                .is_some()
        };
        let steps = [
            (0, Some(5)),
            (299, Some(5)),
            (300, Some(5)),
            (301, Some(6)),
            (500, None),
            (700, Some(6)),
        ];
        let stalled = steps.map(|(seconds, offset)| is_stalled(seconds, offset));
        assert_eq!(stalled, [false, false, true, false, false, false]);
    }
}
