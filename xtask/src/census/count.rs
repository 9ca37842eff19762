//! Measures the figures of running nodes, from outside.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use rivven_cluster::NodeId;
use rivven_node::harness::STOP_GRACE;

use super::{
    figure::{Count, Figure},
    names::{COMPACT_FILE, FOUNDERS, GUEST_IDS, RECORDS, TASKS_METRIC, TRANSIENT, WITNESS},
    site::{Site, retry},
};
use crate::bench::usage;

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
            let files = count_files(site.data_dir(node)?, &mut count)?;
            let series = count_series(&text(site, node, "/metrics").await?, &mut count)?;
            let keys = text(site, node, "/v1/kv?prefix=&limit=1000").await?;
            let members = site.admin(node)?.members().await?.members;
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
    let status = async || Ok(site.admin(WITNESS)?.health().await?);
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

fn count_process(pid: u32, count: &mut Count) -> Result<()> {
    let status = |name| usage::status_of(&pid.to_string(), name).context("the node has ended");
    count.raise(Figure::Memory, status("RssAnon:")?);
    count.raise(
        Figure::PeakMemory,
        status("VmHWM:")?.saturating_sub(status("RssFile:")?),
    );
    count.raise(Figure::Threads, status("Threads:")?);
    count.raise(
        Figure::Descriptors,
        fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64,
    );
    Ok(())
}

/// Counts the files and directories below `dir`, and returns their list.
fn count_files(dir: &Path, count: &mut Count) -> Result<String> {
    let mut sums = Count::default();
    let mut lines = Vec::new();
    let mut unread = vec![PathBuf::new()];
    while let Some(parent) = unread.pop() {
        for entry in fs::read_dir(dir.join(&parent))? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            let metadata = entry.metadata()?;
            let bytes = if metadata.is_dir() { 0 } else { metadata.len() };
            sums.add(Figure::Files, 1);
            if let Some(figure) = bytes_figure(&path) {
                sums.add(figure, bytes);
            }
            lines.push(format!("{} {bytes}", path.display()));
            unread.extend(metadata.is_dir().then_some(path));
        }
    }
    sums.iter().for_each(|(figure, sum)| count.raise(figure, sum));
    lines.sort();
    Ok(lines.join("\n"))
}

/// Figure for the bytes of a file in the data directory; `None` for space that is reserved for a full disk.
fn bytes_figure(path: &Path) -> Option<Figure> {
    let name = path.file_name()?.to_string_lossy();
    let is_snapshot = path.iter().any(|part| part == "snapshots");
    Some(match &*name {
        "ballast" => return None,
        "log.redb" | "log.journal" => Figure::RaftBytes,
        _ if is_snapshot => Figure::RaftBytes,
        _ if name.starts_with("audit.log") => Figure::AuditBytes,
        _ if path.starts_with(RECORDS) => Figure::RecordBytes,
        _ => Figure::OtherBytes,
    })
}

/// Counts the series in the text of a scrape, a histogram as one, and returns their list.
fn count_series(scrape: &str, count: &mut Count) -> Result<String> {
    let is_series = |line: &&str| {
        let name = line.split(['{', ' ']).next().unwrap_or_default();
        // Series without a prefix repeat others under their former names.
        let is_current = name.starts_with("rivven_") || name.starts_with("census_");
        is_current && !name.ends_with("_bucket") && !name.ends_with("_sum")
    };
    let series: Vec<&str> = scrape.lines().filter(is_series).collect();
    count.raise(Figure::Series, series.len() as u64);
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
    let quotas = admin.quotas().await?;
    count.raise(Figure::Keys, quotas.total.keys);
    count.raise(Figure::Leases, quotas.total.leases + quotas.total.sessions);
    let certificates = admin.certificates().await?;
    let health = text(site, WITNESS, "/v1/health").await?;
    let lengths = [
        (Figure::Clients, quotas.clients.len()),
        (Figure::Certificates, certificates.certificates.len()),
        (Figure::Revocations, certificates.revocations.len()),
        (Figure::ApiTokens, admin.tokens().await?.tokens.len()),
        (Figure::JoinTokens, admin.join_tokens().await?.tokens.len()),
        (Figure::Nodes, admin.nodes().await?.nodes.len()),
        (Figure::RemovedIds, admin.membership().await?.removed.len()),
        // Only whole names: a finding about expiring certificates rightly names their holders in its text.
        (
            Figure::StaleRows,
            health.matches(&format!("\"{TRANSIENT}")).count(),
        ),
    ];
    for (figure, length) in lengths {
        count.raise(figure, length as u64);
    }
    // The history of keys has its own limit, and would hide what else stays in a backup.
    site.request(COMPACT_FILE).await?;
    let mut backup = admin.snapshot().await?;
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
