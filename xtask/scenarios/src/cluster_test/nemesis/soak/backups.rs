//! Scheduled backups during the soak, and the restore at its end.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rivven_cluster::{NodeId, monitoring::unix_ms};
use rivven_node::harness::until;
use serde::Deserialize;
use tokio::time::sleep;

use super::operator::Operator;
use crate::cluster_test::{
    context::{Context, STEP_LIMIT, TOPIC},
    nemesis::{healed, probes, records::GROUP},
};

/// Directory that the nodes share, in that of the cluster's files. No fault of a disk hits it.
const DIR: &str = "backups";

/// Nodes with a schedule.
const NODES: [NodeId; 2] = [1, 2];

/// Number of backups that each of them keeps. They make one every minute, which is the shortest interval.
const KEEP: u32 = 3;

/// Time within which a backup succeeds in a healthy cluster. A failed one is repeated after a minute.
const BACKUP_LIMIT: Duration = Duration::from_mins(3);

/// Pause between two looks at the backups.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Findings that outlast a fault, until the next attempt.
const FAILED_ATTEMPTS: &[&str] = &["backup-failed", "backup-overdue"];

/// Output of `backup list`.
#[derive(Debug, Deserialize)]
struct Listing {
    series: Vec<Series>,
}

/// Backups of one node.
#[derive(Debug, Deserialize)]
struct Series {
    data: Vec<Part>,
}

/// Keys, a state or a topic.
#[derive(Debug, Deserialize)]
struct Part {
    data: String,
    newest_s: u64,
}

/// Configures the schedules. The nodes must not have started yet.
pub(super) fn schedule(context: &mut Context<'_>) -> Result<()> {
    let dir = context.harness.dir().join(DIR);
    std::fs::create_dir(&dir)?;
    for node in NODES {
        context.harness.configure(node, |config| {
            config.backup.dir = Some(dir.clone());
            config.backup.interval_minutes = Some(1);
            config.backup.keep = Some(KEEP);
            Ok(())
        })?;
    }
    context.tolerated_findings = FAILED_ATTEMPTS;
    Ok(())
}

/// Checks that the schedules have recovered from all faults, and that every backup is intact.
pub(super) async fn check(context: &Context<'_>, operator: &Operator) -> Result<()> {
    let probes = probes(&context.harness, &[]);
    until("the scheduled backups succeed", BACKUP_LIMIT, || async {
        let findings = probes.verdict(1).await?.findings;
        let Some(failed) = findings
            .iter()
            .find(|finding| FAILED_ATTEMPTS.contains(&finding.code.as_str()))
        else {
            return Ok(());
        };
        sleep(POLL_INTERVAL).await;
        Err(failed.message.clone())
    })
    .await?;
    // A schedule may delete an old backup while the command reads it.
    operator.retry(&format!("backup verify {DIR}")).await.map(drop)
}

/// Waits for a scheduled backup, deletes the data of all nodes, and restores it as the manual says. Checks that the
/// keys, the records and the offsets of the group are the same. No client may write meanwhile.
pub(super) async fn lose_disks_and_restore(context: &mut Context<'_>, operator: &Operator) -> Result<()> {
    let quiet_since_s = unix_ms() / 1_000;
    let before = contents(operator).await?;
    await_backup(operator, quiet_since_s).await?;
    context.harness.kill_all()?;
    let ids = context.harness.ids();
    for node in &ids {
        context.harness.wipe(*node)?;
    }
    operator.run(&format!(
        "backup restore {DIR} --ca tls --config node-1/config.yaml --keep-certificates"
    ))?;
    context.harness.start_all()?;
    context.harness.wait_ready(&ids, 2 * STEP_LIMIT).await?;
    operator.retry(&format!("backup restore {DIR} --plan")).await?;
    operator.run(&format!("backup restore {DIR} --ca tls"))?;
    healed(context).await?;
    let after = contents(operator).await?;
    for (before, after) in before.iter().zip(&after) {
        let name = before.name;
        let differing = before
            .lines
            .iter()
            .zip(&after.lines)
            .find(|(before, after)| before != after);
        ensure!(
            before.lines == after.lines,
            "{} {name} were saved, and {} are restored; the first that differ: {differing:?}",
            before.lines.len(),
            after.lines.len()
        );
        context.floor(name, after.lines.len(), 1)?;
    }
    Ok(())
}

/// Records the number of scheduled backups, and fails if there was less than one in two minutes.
pub(super) fn count(context: &mut Context<'_>, elapsed: Duration) -> Result<()> {
    let mut saved = 0;
    for node in NODES {
        saved += context
            .harness
            .node(node)?
            .log_text()?
            .matches("records saved")
            .count();
    }
    context.floor(
        "scheduled backups",
        saved,
        usize::try_from(elapsed.as_secs() / 120)?,
    )
}

/// One kind of data in the cluster.
struct Content {
    name: &'static str,
    /// Sorted output of the command that prints it.
    lines: Vec<String>,
}

async fn contents(operator: &Operator) -> Result<Vec<Content>> {
    let commands = [
        ("restored keys", "kv export".to_owned()),
        ("restored records", format!("consume {TOPIC} --exit -o json")),
        (
            "restored offsets",
            format!("kv export rivven/groups/{GROUP}/offsets/"),
        ),
    ];
    let mut contents = Vec::new();
    for (name, command) in commands {
        let mut lines = Vec::from_iter(operator.retry(&command).await?.lines().map(str::to_owned));
        lines.sort();
        contents.push(Content { name, lines });
    }
    Ok(contents)
}

/// Waits until a node has saved the keys, all states and the topic after the second `since_s`.
async fn await_backup(operator: &Operator, since_s: u64) -> Result<()> {
    let topic = format!("topic {TOPIC}");
    let is_recent = |series: &Series| {
        let has_topic = series.data.iter().any(|part| part.data == topic);
        has_topic && series.data.iter().all(|part| part.newest_s > since_s)
    };
    let look = || {
        let listed = operator.run(&format!("backup list {DIR} -o json"))?;
        let listing: Listing = serde_json::from_str(&listed).context(listed)?;
        ensure!(listing.series.iter().any(is_recent), "{listing:?}");
        Ok(())
    };
    until("a schedule saves everything", BACKUP_LIMIT, || async {
        sleep(POLL_INTERVAL).await;
        look().map_err(|error| format!("{error:#}"))
    })
    .await
}
