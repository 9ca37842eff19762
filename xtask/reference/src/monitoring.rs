//! Tables of the metrics, and of the actions in the audit log.

use std::collections::BTreeMap;

use rivven_admin::internal;
use rivven_cluster_runtime::AUDIT_ACTIONS;

use crate::markdown::table;

/// Table of a metric by the start of its name, after `rivven_`. The first match counts; all others are about health.
const METRIC_TABLES: &[(&str, &[&str])] = &[
    ("raft-log", &["raft_log_"]),
    ("membership", &["raft_members_"]),
    ("writes", &["raft_write_", "raft_replicate_", "raft_follower_"]),
    ("quorum", &["quorum_", "raft_"]),
    ("partitions", &["partitions"]),
    ("program", &["shards_", "singleton_", "transport_handler_"]),
    ("state", &["memory_", "state_", "own_state_"]),
    ("disk", &["disk_", "log_", "snapshots_"]),
    ("refused-calls", &["transport_refused_"]),
    ("transfers", &["transport_transfer"]),
    ("connections", &["transport_connections", "transport_handshake_"]),
    ("datagrams", &["transport_datagram"]),
    ("calls", &["transport_"]),
    ("streams", &["stream_", "group_"]),
];

/// Tables of metrics, with their names.
pub(crate) fn metrics() -> impl Iterator<Item = (String, String)> {
    let of_streams = rivven_log::METRICS.iter().chain(rivven_group::METRICS);
    let mut tables: BTreeMap<&str, Vec<[String; 4]>> = BTreeMap::new();
    for metric in internal::reported_metrics().chain(of_streams) {
        let row = [
            format!("`{}`", metric.name),
            metric.kind.as_str().to_owned(),
            metric.labels.join(", "),
            metric.help.to_owned(),
        ];
        let rows = tables.entry(table_of(metric.name)).or_default();
        if !rows.contains(&row) {
            rows.push(row);
        }
    }
    tables.into_iter().map(|(name, rows)| {
        (
            format!("metrics-{name}"),
            table(["Name", "Kind", "Labels", "Meaning"], rows),
        )
    })
}

fn table_of(metric: &str) -> &'static str {
    let name = metric.trim_start_matches("rivven_");
    let found = METRIC_TABLES
        .iter()
        .find(|(_, starts)| starts.iter().any(|start| name.starts_with(start)));
    found.map_or("health", |(table, _)| table)
}

/// Meaning of an audit action, and the HTTP requests that cause it.
struct Action {
    event: &'static str,
    requests: Vec<String>,
}

pub(crate) fn audit_actions() -> String {
    let without_requests = |event| Action {
        event,
        requests: Vec::new(),
    };
    let mut actions = BTreeMap::new();
    for (name, event) in AUDIT_ACTIONS.iter().copied() {
        actions.insert(name, without_requests(event));
    }
    for (name, request, summary) in internal::audit_actions() {
        let action = actions.entry(name).or_insert_with(|| without_requests(summary));
        action.requests.push(format!("`{request}`"));
    }
    let rows = actions.into_iter().map(|(name, action)| {
        [
            format!("`{name}`"),
            action.event.to_owned(),
            action.requests.join(", "),
        ]
    });
    table(["Action", "Event", "HTTP requests"], rows)
}
