//! Tables of the stores, the topics and the consumer groups in `status`.

use std::cmp::Reverse;

use comfy_table::Table;
use rivven_admin::internal::HealthBody;
use rivven_cluster::monitoring::{GroupStatus, TopicStatus};
use rivven_types::internal::size;

use super::text::ago;
use crate::cli::output::{joined, printable, sizes::copies, table};

/// Maximum number of topics, and of groups, that are shown without `-o wide`. The rows with the most lag come first.
const MAX_ROWS: usize = 10;

/// Returns four tables: the progress of replica copies, the stores, the topics and the consumer groups. Empty tables
/// are left out.
pub(super) fn tables(health: &HealthBody, is_wide: bool) -> impl Iterator<Item = Table> {
    let stores = health.nodes.iter().filter_map(|node| {
        let store = node.store.as_ref()?;
        let [free, disk, capacity] = [store.free_bytes, store.disk_bytes, store.capacity_bytes]
            .map(|bytes| bytes.map_or_else(|| "-".to_owned(), size));
        Some([joined(node.node_id, ""), size(store.bytes), free, disk, capacity])
    });
    let mut topics = health.topics.clone();
    topics.sort_by_key(|topic| Reverse((topic.lag, topic.bytes)));
    let topics = topics.iter().map(|of| {
        [
            printable(&of.name),
            records(of),
            size(of.bytes),
            of.lag.to_string(),
            of.backup_taken_s
                .map_or_else(|| "none".to_owned(), |taken_s| ago(taken_s, health.at_s)),
        ]
    });
    let most = if is_wide { usize::MAX } else { MAX_ROWS };
    let tables = [
        copies(&health.copies),
        filled(
            ["STORE OF NODE", "USED", "FREE", "DISK", "CAPACITY"],
            stores.collect(),
            usize::MAX,
        ),
        filled(
            ["TOPIC", "RECORDS", "ALL REPLICAS", "LAG OF FOLLOWERS", "BACKUP"],
            topics.collect(),
            most,
        ),
        filled(
            ["GROUP", "MEMBERS", "LAG"],
            group_rows(&health.groups, most),
            usize::MAX,
        ),
    ];
    tables.into_iter().flatten()
}

/// Formats the record count of a topic. Only leaders count records, so the count is incomplete if a partition has no
/// leader. The text is then "at least N" or "unknown", so that such a partition does not look empty.
fn records(topic: &TopicStatus) -> String {
    match topic.counted_partitions {
        Some(0) => "unknown".to_owned(),
        Some(counted) if counted < topic.partitions => format!("at least {}", topic.records),
        Some(_) | None => topic.records.to_string(),
    }
}

/// Returns the table rows for at most `most` consumer groups. Groups with members come first.
///
/// The remaining groups are summed up in up to two more rows: one for groups with members, and one for groups without.
fn group_rows(groups: &[GroupStatus], most: usize) -> Vec<[String; 3]> {
    let mut groups: Vec<_> = groups.iter().collect();
    groups.sort_by_key(|group| Reverse((group.summed_groups.is_none(), group.members > 0, group.lag)));
    let named = groups
        .iter()
        .filter(|group| group.summed_groups.is_none())
        .count();
    let (shown, others) = groups.split_at(named.min(most));
    let row = |of: &&GroupStatus| [printable(&of.name), of.members.to_string(), of.lag.to_string()];
    let mut rows: Vec<_> = shown.iter().map(row).collect();
    for (has_members, label) in [(true, "more with -o wide"), (false, "more without members")] {
        let sum = |figure: fn(&GroupStatus) -> u64| {
            let alike = others.iter().filter(|group| (group.members > 0) == has_members);
            alike.map(|group| figure(group)).fold(0, u64::saturating_add)
        };
        let count = sum(|group| group.summed_groups.unwrap_or(1));
        if count > 0 {
            let members = sum(|group| group.members);
            let lag = sum(|group| group.lag);
            rows.push([format!("{count} {label}"), members.to_string(), lag.to_string()]);
        }
    }
    rows
}

fn filled<const N: usize>(header: [&str; N], rows: Vec<[String; N]>, most: usize) -> Option<Table> {
    let mut table = table(header);
    let count = rows.len();
    table.add_rows(rows.into_iter().take(most));
    if count > most {
        table.add_row([format!("{} more with -o wide", count - most)]);
    }
    (count > 0).then_some(table)
}
