//! Reports the consumer groups in the status and the metrics.
//!
//! Each node computes the lag for the partitions that it leads. It reads the committed offsets from its local copy of
//! the key-value store, so the report needs no network calls.

mod rows;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    Consistency, PartitionManager, TopicId,
    monitoring::GroupStatus,
    services::{self, FindingKind, ServiceBudget, ServiceFinding, ServiceReport},
};
use rivven_types::internal::{ShellCommand, lock};
use tokio::time::{Instant, sleep};

use self::rows::{Row, Rows};
use super::state::{IDLE, LAG, SUMMED_LAG, Service, pause_after_scan};
use crate::{
    error::GroupError,
    findings::{FINDINGS, GROUP_STALLED, ITEMS_FAILING},
    groups::scan::GroupScan,
    types::PartitionId,
};

/// A group with members is reported as stalled if one of its offsets has not moved for this long while records are
/// waiting.
const STALL_LIMIT: Duration = Duration::from_mins(5);

/// Group, topic and partition.
type Key = (String, TopicId, u32);

/// Detects stalled groups. Holds each committed offset that is behind the end of its partition, and the time at which
/// the offset last changed. Groups without members are not tracked.
#[derive(Default)]
struct Waiting(BTreeMap<Key, (u64, Instant)>);

impl Waiting {
    /// Replaces the tracked offsets. Returns the key of an offset that has not changed for [`STALL_LIMIT`], if there is
    /// any.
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

/// Service that gives the node the latest report on the consumer groups.
///
/// It needs no backup hook, because the groups are stored in the cluster's key-value store. It needs no shutdown hook,
/// because the group coordinator runs as a singleton, which another node takes over.
#[derive(Default)]
struct Figures(Mutex<ServiceReport>);

impl services::Service for Figures {
    fn name(&self) -> &str {
        "rivven-group"
    }

    fn finding_kinds(&self) -> &'static [FindingKind] {
        FINDINGS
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

/// Periodically updates the status report and the metrics of the groups. Runs until the node stops.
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
    let mut with_series = BTreeSet::new();
    let mut took = Duration::ZERO;
    loop {
        sleep(pause_after_scan(took)).await;
        let began = Instant::now();
        let is_coordinator = lock(&service.active).is_some();
        let has_figures =
            is_coordinator || partitions.assignments().leaders_of(service.cluster.me().node) > 0;
        let Lags { rows, behind } = match has_figures {
            // If this node cannot read the groups from the key-value store, it reports no lag.
            true => lags(&service, &partitions).await.unwrap_or_default(),
            false => Lags::default(),
        };
        took = began.elapsed();
        metrics::gauge!(IDLE).set(if is_coordinator {
            rows.idle_groups() as f64
        } else {
            0.0
        });
        let (mut named, sum) = rows.finish();
        named.retain(|row| row.lag.is_some() || (is_coordinator && row.members > 0));
        metrics::gauge!(SUMMED_LAG).set(sum.as_ref().map_or(0, |sum| sum.lag) as f64);
        with_series = set_series(&named, with_series);
        let stalled = waiting.update(Instant::now(), behind).and_then(|(group, topic, partition)| {
            let topic = partitions.assignments().topic_of(*topic)?.name.to_string();
            Some(format!(
                "group {group} has members, but its offset of {topic}/{partition} is not at the end, and has not moved \
                 for five minutes; `{}` names the owner",
 ShellCommand::new("rivven-node group describe").operand(group)
            ))
        });
        let stalled = untaken_claims(&service).or(stalled);
        let mut report = ServiceReport::default();
        report.built_in.groups = named.into_iter().map(GroupStatus::from).chain(sum).collect();
        report.built_in.limit();
        report
            .findings
            .extend(stalled.map(|message| ServiceFinding::of(GROUP_STALLED, message)));
        let failing = failing_items(&service);
        report
            .findings
            .extend(failing.map(|message| ServiceFinding::of(ITEMS_FAILING, message)));
        *lock(&figures.0) = report;
    }
}

/// Sets the lag metric of each group in `rows`, and returns the names of those groups.
///
/// `before` is the result of the previous call. If a group in `before` has no lag to report now, its metric is set to
/// 0.
fn set_series(rows: &[Row], mut before: BTreeSet<String>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for row in rows {
        let Some(lag) = row.lag else { continue };
        metrics::gauge!(LAG, "group" => row.name.clone()).set(lag as f64);
        before.remove(&row.name);
        names.insert(row.name.clone());
    }
    for name in before {
        metrics::gauge!(LAG, "group" => name).set(0);
    }
    names
}

/// Progress of the groups in the partitions that this node leads.
#[derive(Default)]
struct Lags {
    rows: Rows,
    /// Committed offsets that lag behind the end of their partition. Covers only groups with members.
    behind: Vec<(Key, u64)>,
}

async fn lags(service: &Service, partitions: &PartitionManager) -> Result<Lags, GroupError> {
    let me = service.cluster.me().node;
    let map = partitions.assignments();
    let led_end = |topic, number| {
        map.partition_of(topic, number)
            .filter(|found| found.leader() == Some(me))?;
        let extent = service.cluster.upgrade()?.extent((topic, number))?;
        Some((number, extent.acknowledged.offset))
    };
    let mut ends_by_topic = BTreeMap::<TopicId, Vec<_>>::new();
    let mut lags = Lags::default();
    let mut scan = GroupScan::new(&service.kv, "", Consistency::Stale);
    while let Some(group) = scan.next().await? {
        let mut lag = None;
        for id in group.topics_with_offsets() {
            let Some(topic) = map
                .topic_of(id)
                .filter(|topic| !group.has_left(topic.name.as_str()))
            else {
                continue;
            };
            let read_ends = || {
                (0..topic.partition_count())
                    .filter_map(|number| led_end(id, number))
                    .collect()
            };
            for &mut (number, end) in ends_by_topic.entry(id).or_insert_with(read_ends) {
                // A partition without an offset, such as a newly added partition, counts as entirely unread.
                let offset = group.offsets.get(&PartitionId::of(id, number)).copied();
                lag = Some(
                    end.saturating_sub(offset.unwrap_or(0))
                        .saturating_add(lag.unwrap_or(0)),
                );
                if let Some(offset) = offset.filter(|offset| group.members > 0 && *offset != end) {
                    lags.behind.push(((group.name.clone(), id, number), offset));
                }
            }
        }
        lags.rows.add(group, lag);
    }
    Ok(lags)
}

/// Returns a warning if a member does not accept the partitions that are assigned to it. Always `None` on a node that
/// does not run the coordinator.
fn untaken_claims(service: &Service) -> Option<String> {
    let active = lock(&service.active).clone()?;
    let state = lock(&active.state);
    let mut troubles = state.troubles.iter();
    let ((group, member), count) = troubles.find_map(|(key, trouble)| Some((key, trouble.untaken?)))?;
    Some(format!(
        "worker {member} of group {group} leaves {count} of its claims untaken, so nobody works on them; restart it, or \
         give it a `progress_timeout`"
    ))
}

/// Returns a warning if members have items that keep failing. Always `None` on a node that does not run the coordinator.
fn failing_items(service: &Service) -> Option<String> {
    let active = lock(&service.active).clone()?;
    let state = lock(&active.state);
    let mut by_group = BTreeMap::<&str, u64>::new();
    for ((group, _), trouble) in &state.troubles {
        if let Some(items) = trouble.failing {
            *by_group.entry(group).or_default() += u64::from(items);
        }
    }
    let (group, most) = by_group.iter().max_by_key(|(_, items)| **items)?;
    let total: u64 = by_group.values().sum();
    Some(format!(
        "{total} records keep failing, {most} of them in group {group}, whose offsets cannot pass them; correct the \
         consumer, or let it give up on them"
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
