//! Verification of a stopped node's log and newest snapshot.

use std::path::Path;

use rivven_raft_store::{
    EntryCodec as _, LogCondition, LogReport, NodeDir, SnapshotStore, is_refillable, verify_each,
    verify_salvage,
};
use rivven_types::Explain as _;
use xxhash_rust::xxh3::xxh3_128;

use super::{BackupReport, LogPosition, OfflineError, Trust, verify_backup};
use crate::types::{LogEntry, TypeConfig, codec::LogCodec};

/// Content of an intact log: all its pages were read and verified.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogCheck {
    /// Size of the file in bytes.
    pub bytes: u64,
    /// Highest term that the node has voted in or heard of.
    pub term: u64,
    /// Last entry that was purged because a snapshot contains it.
    pub purged: Option<LogPosition>,
    /// First entry in the log.
    pub first: Option<LogPosition>,
    /// Last entry in the log.
    pub last: Option<LogPosition>,
    /// Last entry that the node knew to be committed at its last write.
    pub committed: Option<LogPosition>,
    /// Number of entries.
    pub entries: u64,
}

/// Verifies the log file at `path`, which no node may have open. Calls `each` with the position and a hash of each
/// entry, oldest first. In logs of one group, entries with the same term and index have the same hash, as have all
/// entries before them. Changes nothing. Blocks, for about a second per million entries.
///
/// # Errors
/// [`OfflineError::Log`] describes the damage. `each` was called for the entries before it.
pub fn verify_log(path: &Path, mut each: impl FnMut(LogPosition, u128)) -> Result<LogCheck, OfflineError> {
    let mut bytes = Vec::new();
    let mut unwritten = None;
    let report = verify_each::<TypeConfig, LogCodec>(path, |entry: &LogEntry| {
        bytes.clear();
        // The codec has just decoded this entry, so encoding cannot fail.
        match LogCodec::encode_entry(entry, &mut bytes) {
            Ok(()) => each(LogPosition::of(&entry.log_id), xxh3_128(&bytes)),
            Err(error) => unwritten = Some(error),
        }
    })?;
    debug_assert!(unwritten.is_none(), "{unwritten:?}");
    Ok(summary(&report))
}

fn summary(report: &LogReport<TypeConfig>) -> LogCheck {
    LogCheck {
        bytes: report.file_bytes,
        term: report.vote.as_ref().map_or(0, |vote| vote.leader_id().term),
        purged: report.purged.as_ref().map(LogPosition::of),
        first: report.first.as_ref().map(LogPosition::of),
        last: report.last.as_ref().map(LogPosition::of),
        committed: report.committed.as_ref().map(LogPosition::of),
        entries: report.entries,
    }
}

/// Verifies the log of `dir` and passes its entries to `each`; of a damaged log that no leader can refill, the readable
/// ones.
pub(super) fn read_log(
    dir: &NodeDir,
    each: impl FnMut(&LogEntry),
) -> Result<(LogReport<TypeConfig>, LogCondition), OfflineError> {
    match verify_salvage::<TypeConfig, LogCodec>(dir.log_path(), each)? {
        (_, LogCondition::Damaged(damage)) if is_refillable(dir.log_path()) => {
            Err(OfflineError::LogRefillable {
                code: damage.code(),
                cause: damage.explain().cause,
            })
        }
        read => Ok(read),
    }
}

/// Content of an intact data directory, from which a node can be started.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DirCheck {
    /// Content of the log.
    pub log: LogCheck,
    /// Newest intact snapshot, if there is one. It has the format of a backup.
    pub snapshot: Option<BackupReport>,
    /// True if the log was damaged earlier, and the leader has not refilled it yet.
    pub is_refilling: bool,
}

/// Verifies all data that the node in `dir` needs to start: the log, the newest snapshot, and that no entry is
/// missing between them. Changes nothing. Blocks.
///
/// # Errors
/// [`OfflineError`] describes the damage; [`OfflineError::NoState`] means missing entries.
pub fn check_dir(dir: &NodeDir) -> Result<DirCheck, OfflineError> {
    let (log, is_refilling) = match read_log(dir, |_| ())? {
        (_, LogCondition::Damaged(damage)) => return Err(damage.into()),
        (log, condition) => (summary(&log), !matches!(condition, LogCondition::Whole)),
    };
    let newest = SnapshotStore::<TypeConfig, LogCodec>::newest(dir.snapshots_path(), dir.cluster())?;
    let snapshot = newest
        .map(|newest| verify_backup(&newest.path(), &Trust::AnySigner))
        .transpose()?;
    let reached = snapshot.as_ref().map(|snapshot| snapshot.last.index);
    match log.purged.filter(|purged| reached < Some(purged.index)) {
        Some(purged) => Err(OfflineError::NoState {
            path: dir.path().to_path_buf(),
            purged: purged.index,
        }),
        None => Ok(DirCheck {
            log,
            snapshot,
            is_refilling,
        }),
    }
}
