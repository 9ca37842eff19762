//! Periodically scans the groups, and deletes the keys that are no longer needed. Runs on the coordinator's node.
//!
//! - A group's offsets in a topic are deleted once two scans have not found the topic's id. Ids are never reused.
//! - The key which records that a group has begun to read a topic is deleted once no topic of that name has existed for
//!   [`NAME_HOLD`]. The key is kept while a member subscribes to the name.
//! - All keys of a group are deleted once the group has been idle for `group-retention-time`.
//!
//! Keys have no timestamps, so the idle time must be recorded separately. When a scan finds a group without members, it
//! writes an *idle mark*: a key that stores the current cluster time. If a member joins or the offsets are reset, the
//! mark is deleted. After any other write to the group, the mark is ignored and a later scan replaces it.
//!
//! Scans keep idle marks only while `group-retention-time` is set. So after an operator enables that setting, a full
//! retention time passes before the first group is deleted.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::{
    Consistency, Kv, KvTxn, PartitionManager, TopicId,
    keys::{KeyRange, KvCompare, KvOp},
    topics::PartitionMap,
};
use tokio::time::{Instant, sleep};

use super::state::{Service, pause_after_scan};
use crate::{
    error::GroupError,
    groups::{
        complete,
        scan::{GroupInfo, GroupScan},
    },
    offsets::MAX_TXN_OPS,
    record::{active_key, began_key, encode, group_prefix, idle_key, offsets_prefix, topic_offsets_prefix},
};

const SETTING: &str = "group-retention-time";

/// After a topic is deleted, a group remembers for this long that it was reading a topic of that name. If the topic is
/// created again within this time, the group reads the new topic from its beginning.
const NAME_HOLD: Duration = Duration::from_hours(1);

/// Maximum number of groups that are cleaned at a time, so that the cleanup does not crowd out other writes to the Raft
/// log.
const MAX_WRITES: usize = 32;

/// Scans the groups periodically, and deletes their obsolete keys. Runs until the future is dropped.
pub(super) async fn run(service: &Service, partitions: &PartitionManager) -> Infallible {
    let mut missing = MissingTopics::default();
    let mut took = Duration::ZERO;
    loop {
        sleep(pause_after_scan(took)).await;
        match clean_all(service, partitions, &mut missing).await {
            Ok(reading) => took = reading,
            Err(error) => tracing::debug!(%error, "cannot clean up the groups; the next scan tries again"),
        }
    }
}

/// Scans and cleans all groups once. Returns the time spent on reading, without the waits for writes.
async fn clean_all(
    service: &Service,
    partitions: &PartitionManager,
    missing: &mut MissingTopics,
) -> Result<Duration, GroupError> {
    let kv = &service.kv;
    let time_ms = match retention_ms(&partitions.assignments()) {
        Some(_) => service.cluster.agreed_time_ms().await,
        None => None,
    };
    let mut scan = GroupScan::new(kv, "", Consistency::Stale);
    let mut writes = FuturesUnordered::new();
    let mut writing = Duration::ZERO;
    let began = Instant::now();
    missing.begin_scan();
    while let Some(group) = scan.next().await? {
        // Read the partition map after the group's keys. With an older map, a newly created topic that the keys refer
        // to would look deleted.
        let map = partitions.assignments();
        let expiry = match (retention_ms(&map), &time_ms) {
            (None, _) => group.idle.map(|_| Expiry::Unmark),
            (Some(retention_ms), Some(time_ms)) => {
                // If the group has no members, it may be marked as idle since `latest_ms`. That time must not be
                // earlier than the moment when the last member left. The member may have left during this scan, so add
                // the scan's duration to `time_ms`, which was read before the scan.
                let elapsed_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                let latest_ms = time_ms.end().saturating_add(elapsed_ms);
                Expiry::of(&group, time_ms.start().saturating_sub(retention_ms), latest_ms)
            }
            // The cluster time is unknown, because no majority has answered.
            (Some(_), None) => None,
        };
        let obsolete = missing.obsolete_keys(began, &group, &map);
        if expiry.is_some() || !obsolete.is_empty() {
            writes.push(clean(kv, group, obsolete, expiry));
        }
        if writes.len() >= MAX_WRITES {
            let waiting_since = Instant::now();
            writes.next().await.transpose()?;
            writing += waiting_since.elapsed();
        }
    }
    let reading = began.elapsed().saturating_sub(writing);
    while writes.next().await.transpose()?.is_some() {}
    Ok(reading)
}

fn retention_ms(map: &PartitionMap) -> Option<u64> {
    map.settings().quantity(SETTING).filter(|ms| *ms != u64::MAX)
}

/// Deletes the `obsolete` keys of one group. Then marks, unmarks or deletes the group, as `expiry` says. Stops writing
/// if the group has been used since it was scanned.
async fn clean(
    kv: &Kv,
    group: GroupInfo,
    obsolete: Vec<KvOp>,
    expiry: Option<Expiry>,
) -> Result<(), GroupError> {
    let name = &group.name;
    let mark_revision = group.idle.map_or(0, |mark| mark.revision);
    let mut writes: Vec<_> = obsolete.chunks(MAX_TXN_OPS).map(<[KvOp]>::to_vec).collect();
    match expiry {
        None => {}
        Some(Expiry::Mark { since_ms }) => writes.push(vec![KvOp::put(idle_key(name), encode(&since_ms))]),
        Some(Expiry::Unmark) => writes.push(vec![KvOp::delete(idle_key(name))]),
        // Delete the offsets first, and the key that marks the group as idle last. Deleting the offsets may take
        // several commands, and each command succeeds only while that key exists.
        Some(Expiry::Delete) => {
            writes = vec![
                vec![delete_prefix(offsets_prefix(name))],
                vec![delete_prefix(group_prefix(name))],
            ];
        }
    }
    for ops in writes {
        let mut txn = KvTxn::new()
            .when(KvCompare::mod_revision(active_key(name), group.active_revision))
            .when(KvCompare::mod_revision(idle_key(name), mark_revision));
        txn.then = ops;
        match complete(kv, txn).await {
            Ok(()) => {}
            Err(GroupError::NotEmpty) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
    if expiry == Some(Expiry::Delete) {
        tracing::info!(
            group = name,
            setting = SETTING,
            "deleted an idle group and its offsets"
        );
    }
    Ok(())
}

fn delete_prefix(prefix: String) -> KvOp {
    let range = KeyRange::prefix(prefix);
    KvOp::DeleteRange { range }
}

/// Next step in expiring an idle group: mark it as idle, remove that mark, or delete the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiry {
    Mark { since_ms: u64 },
    Unmark,
    Delete,
}

impl Expiry {
    /// A group without members stores the time at which it became idle. If that time is more than this far in the
    /// future, it came from a wrong clock, and would keep the group from expiring. It is then replaced with the current
    /// time.
    const MAX_AHEAD_MS: u64 = 60_000;

    /// Decides whether to mark `group` as idle, remove that mark, or delete the group. The group is deleted if it
    /// became idle before the cutoff time `limit_ms`. `now_ms` is the current time, which a new mark records.
    fn of(group: &GroupInfo, limit_ms: u64, now_ms: u64) -> Option<Self> {
        let has_members = group.members > 0 || group.active_revision > 0;
        let has_only_mark = group.last_revision == 0;
        if has_members || has_only_mark {
            return group.idle.map(|_| Self::Unmark);
        }
        let since_ms = group
            .idle
            .filter(|mark| mark.revision > group.last_revision)
            .and_then(|mark| mark.since_ms)
            .filter(|since_ms| since_ms.saturating_sub(now_ms) <= Self::MAX_AHEAD_MS);
        match since_ms {
            Some(since_ms) => (since_ms < limit_ms).then_some(Self::Delete),
            None => Some(Self::Mark { since_ms: now_ms }),
        }
    }
}

/// Topic that a key of a group refers to.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum TopicRef {
    Id(TopicId),
    Name(String),
}

/// Deleted topics that some group's keys still refer to. For each topic, holds the time at which a scan first found the
/// topic missing.
#[derive(Default)]
struct MissingTopics {
    in_last_scan: BTreeMap<TopicRef, Instant>,
    in_this_scan: BTreeMap<TopicRef, Instant>,
}

impl MissingTopics {
    fn begin_scan(&mut self) {
        self.in_last_scan = std::mem::take(&mut self.in_this_scan);
    }

    /// Returns the operations that delete those keys of `group` whose topics have been missing for long enough. `now`
    /// is the time at which the scan began.
    fn obsolete_keys(&mut self, now: Instant, group: &GroupInfo, map: &PartitionMap) -> Vec<KvOp> {
        let mut deletions = Vec::new();
        for id in group.topics_with_offsets() {
            if map.topic_of(id).is_none() && !self.note(now, TopicRef::Id(id)).is_zero() {
                deletions.push(delete_prefix(topic_offsets_prefix(&group.name, id)));
            }
        }
        for name in &group.begun {
            let is_needed = map.topic(name).is_some() || group.topics.contains(name);
            if !is_needed && self.note(now, TopicRef::Name(name.clone())) >= NAME_HOLD {
                deletions.push(KvOp::delete(began_key(&group.name, name)));
            }
        }
        deletions
    }

    /// Records that `topic` is missing in this scan. Returns the time since the first scan that found it missing.
    fn note(&mut self, now: Instant, topic: TopicRef) -> Duration {
        let since = self.in_last_scan.get(&topic).copied().unwrap_or(now);
        self.in_this_scan.insert(topic, since);
        now - since
    }
}

#[cfg(test)]
mod tests {
    use rivven_cluster::partition::PartitionState;

    use super::*;
    use crate::{groups::scan::IdleMark, types::PartitionId};

    #[test]
    fn only_a_group_that_was_unused_since_an_old_mark_is_deleted() {
        let step = |members, last_revision, since_ms: Option<u64>| {
            let group = GroupInfo {
                members,
                last_revision,
                idle: Some(IdleMark {
                    since_ms,
                    revision: 7,
                }),
                ..GroupInfo::default()
            };
            Expiry::of(&group, 500, 900)
        };
        let mark = Some(Expiry::Mark { since_ms: 900 });
        assert_eq!(step(0, 6, Some(499)), Some(Expiry::Delete));
        assert_eq!(step(0, 6, Some(500)), None);
        assert_eq!(step(0, 8, Some(499)), mark, "written after the mark");
        assert_eq!(step(0, 6, None), mark, "an unreadable mark");
        assert_eq!(step(0, 6, Some(u64::MAX)), mark, "a mark from the future");
        assert_eq!(step(1, 6, Some(499)), Some(Expiry::Unmark));
        assert_eq!(step(0, 0, Some(800)), Some(Expiry::Unmark));
    }

    #[test]
    fn offsets_of_a_missing_topic_go_in_the_second_scan_and_its_name_after_the_hold() {
        let group = GroupInfo {
            offsets: [(PartitionId::of(TopicId(4), 0), 1), (PartitionId::shard(0), 1)].into(),
            begun: vec!["gone".into(), "awaited".into()],
            topics: ["awaited".into()].into(),
            ..GroupInfo::named("g")
        };
        let state = PartitionState::default();
        let began = Instant::now();
        let mut missing = MissingTopics::default();
        let mut scan = |after| {
            missing.begin_scan();
            missing.obsolete_keys(began + after, &group, state.map())
        };
        let offsets = || delete_prefix("rivven/groups/g/offsets/4/".into());
        assert_eq!(scan(Duration::ZERO), []);
        assert_eq!(scan(NAME_HOLD / 2), [offsets()]);
        assert_eq!(
            scan(NAME_HOLD),
            [offsets(), KvOp::delete("rivven/groups/g/began/gone")]
        );
    }
}
