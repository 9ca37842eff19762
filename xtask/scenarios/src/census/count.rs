//! Measures the figures of running nodes, from outside.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use rivven_admin::internal::ops;
use rivven_cluster::NodeId;
use rivven_node::harness::STOP_GRACE;
use xtask_support::usage;

use super::{
    names::{COMPACT_FILE, FOUNDERS, GUEST_IDS, TASKS_METRIC, TRANSIENT, WITNESS},
    site::{Site, retry},
};
use crate::growth::{
    figure::{Count, Figure},
    measure::{self, count_files, count_lists, count_process},
};

/// Batches of calls, of which the cheapest counts.
const BATCHES: u32 = 5;

/// Founder whose start is timed.
const RESTARTED: NodeId = 3;

/// Counts what the nodes hold; of each figure, the most that any has. Lists it in files that begin with `label`.
pub(super) async fn holdings(site: &Site, label: &str) -> Result<Count> {
    // A file may go while it is counted.
    retry("the nodes are counted", async || {
        let mut count = Count::default();
        count_process(site.pid(WITNESS)?, &mut count)?;
        for node in FOUNDERS {
            let files = count_files(site.data_dir(node)?, |_| false, &mut count)?;
            let series = count_series(&text(site, node, "/metrics").await?, &mut count)?;
            let keys = text(site, node, "/v1/kv?prefix=&limit=1000").await?;
            let members = site.admin(node)?.send(ops::Members::default()).await?.members;
            count.raise(Figure::GossipMembers, members.len() as u64);
            let list = site.harness.dir().join(format!("{label}-node-{node}.txt"));
            fs::write(list, format!("{files}\n{series}\n{keys}\n"))?;
        }
        count_replicated(site, &mut count).await?;
        Ok(count)
    })
    .await
}

/// Measures the CPU time of calls, on all founders together, and of the start of one.
pub(super) async fn costs(site: &mut Site) -> Result<Count> {
    let mut count = Count::default();
    let pids = FOUNDERS
        .iter()
        .map(|node| site.pid(*node))
        .collect::<Result<Vec<_>>>()?;
    let words: Vec<String> = pids.iter().map(u32::to_string).collect();
    let [put, append]: [u64; 2] =
        serde_json::from_str(&site.clients(&format!("time {}", words.join(" "))).await?)?;
    count.raise(Figure::PutCpu, put);
    count.raise(Figure::AppendCpu, append);
    let status = async || Ok(site.admin(WITNESS)?.send(ops::Health).await?);
    let status = retry("`status` is timed", async || cpu_us_of(&pids, 1, &status).await);
    count.raise(Figure::StatusCpu, status.await?);
    site.harness
        .node_mut(RESTARTED)?
        .terminate(3 * STOP_GRACE)
        .await?;
    site.start().await?;
    count.raise(Figure::StartCpu, cpu_us(&[site.pid(RESTARTED)?])?);
    Ok(count)
}

/// CPU time that the processes `pids` use during one `call`, in microseconds.
pub(super) async fn cpu_us_of<T>(pids: &[u32], batch: u64, call: impl AsyncFn() -> Result<T>) -> Result<u64> {
    let mut least = u64::MAX;
    for _ in 0..BATCHES {
        let before = cpu_us(pids)?;
        for _ in 0..batch {
            call().await?;
        }
        least = least.min(cpu_us(pids)? - before);
    }
    Ok(least / batch)
}

fn cpu_us(pids: &[u32]) -> Result<u64> {
    let ns: Option<u64> = pids.iter().map(|pid| usage::cpu_ns_of(*pid)).sum();
    Ok(ns.context("a node has ended")? / 1_000)
}

async fn text(site: &Site, node: NodeId, path: &str) -> Result<String> {
    let (status, text) = site.admin(node)?.text(path).await?;
    ensure!(status.is_success(), "{path}: {text}");
    Ok(text)
}

/// Counts the series in the text of a scrape, the stale ones among them, and the tasks. Returns the list of series.
fn count_series(scrape: &str, count: &mut Count) -> Result<String> {
    let series = measure::count_series(scrape, count);
    count.raise(
        Figure::StaleSeries,
        series.iter().filter(|line| is_stale(line)).count() as u64,
    );
    let tasks = series.iter().find_map(|line| line.strip_prefix(TASKS_METRIC));
    count.raise(
        Figure::Tasks,
        tasks.context("no number of tasks")?.trim().parse()?,
    );
    Ok(series.join("\n"))
}

/// Whether a series names something that has come and gone.
fn is_stale(line: &str) -> bool {
    let mut values = line.split('"').skip(1).step_by(2);
    values.any(|value| value.contains(TRANSIENT) || value.parse().is_ok_and(|id: NodeId| id > GUEST_IDS))
}

async fn count_replicated(site: &Site, count: &mut Count) -> Result<()> {
    let mut admin = site.admin(WITNESS)?;
    count_lists(&mut admin, count).await?;
    // Only whole names: a finding about expiring certificates rightly names their holders in its text.
    let health = text(site, WITNESS, "/v1/health").await?;
    let stale_rows = health.matches(&format!("\"{TRANSIENT}")).count();
    count.raise(Figure::StaleRows, stale_rows as u64);
    // The history of keys has its own limit, and would hide what else stays in a backup.
    site.request(COMPACT_FILE).await?;
    let mut backup = admin.snapshot(ops::Snapshot::default()).await?;
    while let Some(piece) = backup.next().await? {
        count.add(Figure::BackupBytes, piece.len() as u64);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_is_stale_by_its_labels_and_a_histogram_counts_once() {
        let scrape = r#"# HELP rivven_calls Calls.
rivven_calls{peer="2"} 500
rivven_calls{class="raft",peer="101"} 1
calls{peer="101"} 1
rivven_lag{group="transient-1-0"} 0
rivven_size_bucket{le="1024"} 1
rivven_size_sum 1
rivven_size_count 1
census_tasks 70"#;
        let mut count = Count::default();
        count_series(scrape, &mut count).unwrap();
        let figures = [Figure::Series, Figure::StaleSeries, Figure::Tasks];
        assert_eq!(figures.map(|figure| count.get(figure)), [5, 2, 70].map(Some));
    }
}
