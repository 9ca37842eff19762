//! Measures the figures that any running node has, from outside.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use rivven_admin::internal::ops;
use rivven_node::client::AdminClient;
use xtask_support::usage;

use super::figure::{Count, Figure};

/// Directory of the records, in the data directory.
pub(crate) const RECORDS: &str = "records";

/// Counts what the process `pid` holds.
pub(crate) fn count_process(pid: u32, count: &mut Count) -> Result<()> {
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

/// Counts the files and directories below `dir`, and returns their list. Leaves out each relative path that
/// `is_skipped`, with all below it.
pub(crate) fn count_files(dir: &Path, is_skipped: fn(&Path) -> bool, count: &mut Count) -> Result<String> {
    let mut sums = Count::default();
    let mut lines = Vec::new();
    let mut unread = vec![PathBuf::new()];
    while let Some(parent) = unread.pop() {
        for entry in fs::read_dir(dir.join(&parent))? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            if is_skipped(&path) {
                continue;
            }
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

/// Counts the series in the text of a scrape, a histogram as one, and returns them.
pub(crate) fn count_series<'a>(scrape: &'a str, count: &mut Count) -> Vec<&'a str> {
    let is_series = |line: &&str| {
        let name = line.split(['{', ' ']).next().unwrap_or_default();
        // Series without a prefix repeat others under their former names.
        let is_current = name.starts_with("rivven_") || name.starts_with("census_");
        is_current && !name.ends_with("_bucket") && !name.ends_with("_sum")
    };
    let series: Vec<&str> = scrape.lines().filter(is_series).collect();
    count.raise(Figure::Series, series.len() as u64);
    series
}

/// Counts the entries of the lists that the cluster replicates.
pub(crate) async fn count_lists(admin: &mut AdminClient, count: &mut Count) -> Result<()> {
    let quotas = admin.send(ops::Quotas::default()).await?;
    count.raise(Figure::Keys, quotas.total.keys);
    count.raise(Figure::Leases, quotas.total.leases + quotas.total.sessions);
    let certificates = admin.send(ops::Certificates::default()).await?;
    let lengths = [
        (Figure::Clients, quotas.clients.len()),
        (Figure::Certificates, certificates.certificates.len()),
        (Figure::Revocations, certificates.revocations.len()),
        (
            Figure::ApiTokens,
            admin.send(ops::Tokens::default()).await?.tokens.len(),
        ),
        (
            Figure::JoinTokens,
            admin.send(ops::JoinTokens::default()).await?.tokens.len(),
        ),
        (
            Figure::Nodes,
            admin.send(ops::Nodes::default()).await?.nodes.len(),
        ),
        (
            Figure::RemovedIds,
            admin.send(ops::Membership).await?.removed.len(),
        ),
    ];
    for (figure, length) in lengths {
        count.raise(figure, length as u64);
    }
    Ok(())
}
