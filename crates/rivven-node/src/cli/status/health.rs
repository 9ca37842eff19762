//! Health of the cluster as text.

use std::collections::BTreeMap;

use comfy_table::Table;
use rivven_admin::internal::HealthBody;
use rivven_cluster::{
    HealthState,
    monitoring::{HealthFinding, NodeHealth},
};
use rivven_cluster::{
    NodeId,
    lifecycle::{BackupKind, BackupOutlook},
};
use rivven_types::internal::millis;

use super::{
    streams,
    text::{ago, left, wrapped},
};
use crate::cli::output::{Output, joined, printable, table};

/// Width of the longest lines of running text.
const WIDTH: usize = 100;

/// Whole output: the state in a line, the findings, and a row per node.
pub(super) fn text(health: &HealthBody, out: &Output) -> String {
    let mut text = out.style().state(&printable(&health.summary), health.state);
    if health.state > HealthState::Healthy {
        text.push('\n');
        text.push_str(&printable(&health.facts));
    }
    for found in &health.findings {
        text.push_str("\n\n");
        text.push_str(&finding(found));
    }
    text.push_str("\n\n");
    text.push_str(&out.fitted(nodes(health, out.is_wide())).to_string());
    if health.nodes.iter().any(|node| !node.states.is_empty()) {
        text = format!("{text}\n\n{}", out.fitted(states(health)));
    }
    for table in streams::tables(health, out.is_wide()).chain(services(health)) {
        text = format!("{text}\n\n{}", out.fitted(table));
    }
    if let Some(line) = without_backup(health) {
        text = format!("{text}\n\n{line}");
    }
    let ages = backup_ages(health);
    if !ages.is_empty() {
        text = format!("{text}\n\n{}", ages.join("\n"));
    }
    text
}

/// One line for each kind of data, with the age of its newest complete backup.
fn backup_ages(health: &HealthBody) -> Vec<String> {
    let outlook = BackupOutlook::new(health.backups.clone());
    let noted = |kind| {
        outlook
            .newest(kind)
            .and_then(|note| Some((note.taken_s?, note.node)))
    };
    // A node reports its own backup even if it could not write a note.
    let scheduled = health
        .nodes
        .iter()
        .filter_map(|node| Some((node.backup_taken_s?, node.node_id)));
    let line = |subject: &str, (taken_s, node): (u64, Option<NodeId>)| {
        let writer = node.map_or_else(|| "a command".to_owned(), |node| format!("node {node}"));
        format!("last {subject}: {}, by {writer}", ago(taken_s, health.at_s))
    };
    let newest = [
        ("backup", scheduled.chain(noted(BackupKind::Keys)).max()),
        ("backup of all records", noted(BackupKind::Records)),
        ("backup that is copied off the site", noted(BackupKind::Copy)),
    ];
    let mut lines = Vec::from_iter(
        newest
            .into_iter()
            .filter_map(|(subject, newest)| Some(line(subject, newest?))),
    );
    // After a failure, some parts are newer than the last complete backup.
    for note in health.backups.iter().filter(|note| note.failure.is_some()) {
        let parts = note.parts.iter();
        lines.extend(
            parts.map(|(part, taken_s)| {
                line(&format!("backup of {}", printable(part)), (*taken_s, note.node))
            }),
        );
    }
    lines
}

/// Lines about the data that has no backup, if there is any.
fn without_backup(health: &HealthBody) -> Option<String> {
    let mut lines = Vec::new();
    // The node that makes the backups may be one that does not answer.
    let has_job = health
        .backups
        .iter()
        .any(|note| note.kind == BackupKind::Keys && note.interval_s.is_some());
    let has_schedule = health.nodes.iter().any(|node| node.backup_taken_s.is_some());
    if health.state == HealthState::Healthy && !has_schedule && !has_job {
        lines.push("no scheduled backup of keys and states; set `backup.dir`".to_owned());
    }
    // A topic without any leader cannot be saved. After a restore, its backup may be newer than the keys that would note it.
    let mut topics = health
        .topics
        .iter()
        .filter(|topic| topic.backup_taken_s.is_none() && topic.counted_partitions != Some(0));
    if let Some(first) = topics.next() {
        let more = match topics.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let name = printable(&first.name);
        lines.push(format!(
            "no backup of topic {name}{more}; wait for the scheduled one, or run `rivven-node backup save DIR`"
        ));
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

fn finding(finding: &HealthFinding) -> String {
    let weight = match finding.state {
        HealthState::Healthy => "note",
        HealthState::Degraded => "degraded",
        HealthState::Unhealthy => "unhealthy",
    };
    let command = printable(&finding.command);
    let command = match &finding.run_on {
        Some(machine) => format!("    on {}:\n      {command}", printable(machine)),
        None => format!("      {command}"),
    };
    let effects = finding.effects.iter().map(|effect| {
        // An outage can have a remedy of its own, for a cause that cannot be resolved.
        let advice = match effect.state {
            HealthState::Unhealthy => format!(" {}", effect.message),
            HealthState::Healthy | HealthState::Degraded => String::new(),
        };
        let text = format!("Also: {} [{}].{advice}", effect.title, effect.code);
        format!("{}\n", wrapped(&text, 4, WIDTH))
    });
    let effects: String = effects.collect();
    format!(
        "  {} [{}, {weight}]\n{}\n{effects}{command}",
        printable(&finding.title),
        printable(&finding.code),
        wrapped(&finding.message, 4, WIDTH)
    )
}

fn nodes(health: &HealthBody, is_wide: bool) -> Table {
    let header = [
        "NODE",
        "ROLE",
        "LAG",
        "GOSSIP",
        "ROUND TRIP",
        "LEADS",
        "HOLDS",
        "VERSION",
        "CERTIFICATE",
    ];
    let wide = ["ADDRESS", "FEATURES", "PROBLEMS"];
    let mut table = table([]);
    table.set_header(header.iter().chain(wide.iter().filter(|_| is_wide)));
    for node in &health.nodes {
        let mut row = row(node, health.asked, health.at_s);
        if is_wide {
            row.extend(wide_columns(node));
        }
        table.add_row(row);
    }
    table
}

fn row(node: &NodeHealth, asked: u64, now_s: u64) -> Vec<String> {
    let dash = || "-".to_owned();
    let round_trip = match (node.answers, node.round_trip_us) {
        (false, _) => "no answer".to_owned(),
        (true, Some(micros)) => millis(micros),
        (true, None) if node.node_id == Some(asked) => "asked".to_owned(),
        (true, None) => dash(),
    };
    let role = node.role.clone().unwrap_or_else(dash);
    vec![
        node.node_id.map_or_else(|| "?".to_owned(), |id| id.to_string()),
        if node.is_drained {
            format!("{role}, drained")
        } else {
            role
        },
        node.lag.map_or_else(dash, |lag| lag.to_string()),
        node.gossip.clone().unwrap_or_else(dash),
        round_trip,
        node.partitions_led.to_string(),
        node.partitions_held.to_string(),
        node.version.clone().unwrap_or_else(dash),
        node.certificate_expires_s
            .map_or_else(dash, |end_s| left(end_s, now_s)),
    ]
}

/// A row for each replica of a state of `rivven-state`.
fn states(health: &HealthBody) -> Table {
    let replicas = health
        .nodes
        .iter()
        .flat_map(|node| node.states.iter().zip(std::iter::repeat(node.node_id)));
    let mut replicas = Vec::from_iter(replicas);
    replicas.sort_by_key(|(state, node)| (&state.name, *node));
    let mut table = table(["STATE", "NODE", "REPLICA", "INDEX", "WAITING", "VERSION"]);
    for (state, node) in replicas {
        let role = if state.leader == node { ", leader" } else { "" };
        let version = match (state.version, state.cluster_version) {
            (0, _) => "-".to_owned(),
            (own, used) if used == own || used == 0 => own.to_string(),
            (own, used) => format!("{own}, {used} in use"),
        };
        table.add_row([
            state.name.clone(),
            joined(node, ""),
            format!("{}{role}", state.condition.as_str()),
            state.index.to_string(),
            state.waiting.to_string(),
            version,
        ]);
    }
    table
}

/// A table for each further service. Releases of a service that have other columns get tables of their own.
fn services(health: &HealthBody) -> Vec<Table> {
    let mut tables = BTreeMap::new();
    for node in &health.nodes {
        for service in &node.services {
            let table = tables
                .entry((&service.name, &service.columns))
                .or_insert_with(|| {
                    let mut table = table([]);
                    let columns = service.columns.iter().map(|column| column.to_uppercase());
                    table.set_header(
                        ["SERVICE".to_owned(), "NODE".to_owned()]
                            .into_iter()
                            .chain(columns),
                    );
                    table
                });
            let omitted =
                (service.omitted_rows > 0).then(|| vec![format!("and {} more", service.omitted_rows)]);
            for row in service.rows.iter().cloned().chain(omitted) {
                table.add_row(
                    [service.name.clone(), joined(node.node_id, "")]
                        .into_iter()
                        .chain(row),
                );
            }
        }
    }
    tables.into_values().collect()
}

fn wide_columns(node: &NodeHealth) -> [String; 3] {
    let levels = node.feature_levels.iter();
    let levels = joined(levels.map(|(name, level)| format!("{name} {level}")), ", ");
    let problems = node.problems.iter().map(|problem| problem.code.clone());
    let problems = printable(&joined(problems.chain(node.cause.clone()), ", "));
    let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    [
        node.address.clone().unwrap_or_else(|| "-".to_owned()),
        or_dash(levels),
        or_dash(problems),
    ]
}

/// The health without the values that change all the time.
pub(super) fn lasting(health: &HealthBody) -> HealthBody {
    let mut health = health.clone();
    health.at_s = 0;
    for copy in &mut health.copies {
        copy.bytes_per_second = 0;
        copy.seconds_left = None;
    }
    for node in &mut health.nodes {
        node.round_trip_us = None;
        node.lag = None;
        node.store.iter_mut().for_each(|store| store.free_bytes = None);
        for state in &mut node.states {
            (state.index, state.waiting) = (0, 0);
            state.may_have_acknowledged = None;
        }
        // The rows of a service may have any counter.
        node.services.clear();
        // Renewed problems differ only in their numbers.
        for problem in &mut node.problems {
            problem.message.clear();
        }
    }
    for finding in &mut health.findings {
        finding.message.clear();
        for effect in &mut finding.effects {
            effect.message.clear();
        }
    }
    health
}
