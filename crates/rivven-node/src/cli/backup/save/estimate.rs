//! `rivven-node backup save --plan`: the room that backups need, by the rule of `docs/operating/back-up.md`.

use std::{num::NonZeroUsize, path::Path, time::Duration};

use rivven_admin::internal::ops;
use rivven_cluster::{lifecycle::BackupRun, monitoring::unix_ms};
use rivven_log::{LogClient, LogError, PartitionLog};
use rivven_types::internal::size;
use serde_json::json;

use super::args::JobArgs;
use crate::cli::{
    backup::records::common::Session,
    failure::Failure,
    output::{Output, table},
};

const DAY: Duration = Duration::from_hours(24);

/// Number of backups that the estimate assumes without `--keep`, as a schedule does.
const DEFAULT_KEEP: usize = 7;

/// Number of partitions of a topic from which its rate is taken.
const SAMPLED_PARTITIONS: usize = 8;

/// A file of records is deleted when all its records have expired. It has this many bytes at most, or those of this time.
const FILE_BYTES: u64 = 64 << 20;
const FILE_AGE: Duration = Duration::from_hours(7 * 24);

pub(super) async fn show(
    session: &mut Session,
    dir: &Path,
    job: &JobArgs,
    keys_bytes: u64,
    out: &mut Output,
) -> Result<(), Failure> {
    let keep = job.keep.map_or(DEFAULT_KEEP, NonZeroUsize::get) as u64;
    let interval = job.every.unwrap_or(DAY);
    let definitions = session.topics().await?;
    let logs = LogClient::from(&session.client);
    let mut stored = 0;
    let mut new = 0;
    let mut expired = 0;
    for topic in session.admin.send(ops::Health).await?.topics {
        let replicas = definitions
            .get(&topic.name)
            .map_or(1, |info| info.replication_factor.max(1));
        let bytes = topic.bytes / u64::from(replicas);
        let partitions = logs.partitions(&topic.name).await?;
        let sample = sample(&partitions, interval).await?;
        let recent = share(bytes, sample.recent, sample.all);
        stored += bytes;
        new += recent;
        if sample.has_expired {
            let of_file_age = share(recent, FILE_AGE.as_secs(), interval.as_secs());
            expired += of_file_age.min(FILE_BYTES * partitions.len() as u64);
        }
    }
    let parts = [
        (
            format!("keys, states and services, {} times", keep + 1),
            keys_bytes.saturating_mul(keep + 1),
        ),
        ("all records".to_owned(), stored),
        (
            format!("new records of the last interval, {keep} times"),
            new.saturating_mul(keep),
        ),
        (
            "expired records in files that are still needed".to_owned(),
            expired,
        ),
    ];
    let needed = parts.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    let existing = dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    let free = BackupRun::free_bytes_in(existing);
    if out.json(&json!({ "needed_bytes": needed, "free_bytes": free, "keep": keep, "interval_s": interval.as_secs() })) {
        return Ok(());
    }
    let mut rows = table(["DATA", "ROOM"]);
    for (name, bytes) in parts {
        rows.add_row([name, size(bytes)]);
    }
    out.table(rows);
    let free = free.map_or_else(
        || "the volume does not report its size".to_owned(),
        |free| format!("{} are free for backups", size(free)),
    );
    out.line(format_args!(
        "{keep} backups need {} in all, and {free}; the sizes may be a minute old, and nothing was saved",
        size(needed)
    ));
    Ok(())
}

/// Numbers of records in some partitions of a topic.
#[derive(Default)]
struct Sample {
    all: u64,
    /// Records of the last interval.
    recent: u64,
    has_expired: bool,
}

async fn sample(partitions: &[PartitionLog], interval: Duration) -> Result<Sample, LogError> {
    let since_ms = unix_ms().saturating_sub(interval.as_secs() * 1_000);
    let mut sample = Sample::default();
    for log in partitions.iter().take(SAMPLED_PARTITIONS) {
        let offsets = log.offsets().await?;
        let first_recent = log.offset_at_time_within(offsets.clone(), since_ms).await?;
        sample.all += offsets.end.saturating_sub(offsets.start);
        sample.recent += offsets.end.saturating_sub(first_recent);
        sample.has_expired |= offsets.start > 0;
    }
    Ok(sample)
}

fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(part) / u128::from(whole.max(1))).unwrap_or(u64::MAX)
}
