//! [`BackupName`]: names of scheduled backups, which tell the node's own files from all others. Pure.

use std::{fmt, time::Duration};

use der::DateTime;
use rivven_types::{ClusterId, NodeId};

/// Suffix of complete backups.
const SUFFIX: &str = ".backup";

/// Suffix of backups of another history, which are never deleted.
const OTHER_HISTORY: &str = ".other-history.backup";

/// Scheduled backup. The order is that of the log, so a clock that jumps does not affect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupName {
    /// Term of the last entry.
    pub(super) term: u64,
    /// Index of the last entry.
    pub(super) index: u64,
    /// Time of the backup in seconds since the Unix epoch.
    pub(super) taken_s: u64,
}

/// Start of the names of all files that a node writes to the directory.
pub(super) fn prefix(cluster: ClusterId, node: NodeId) -> String {
    format!("{cluster}-node-{node}-")
}

impl BackupName {
    /// File name, such as `<cluster>-node-1-2026-12-24T020000Z-7-1205.backup`.
    pub(super) fn file_name(&self, prefix: &str) -> String {
        format!("{prefix}{self}{SUFFIX}")
    }

    /// File name of a backup of another history, which [`Self::parse`] does not accept.
    pub(super) fn set_aside_name(&self, prefix: &str) -> String {
        format!("{prefix}{self}{OTHER_HISTORY}")
    }

    /// Whether this backup is beyond the entry with this term and index. Within one history neither goes back, so a
    /// backup that is beyond a later one has writes that a new founding, a rollback or a recovery has lost.
    pub(super) const fn is_beyond(&self, term: u64, index: u64) -> bool {
        self.term > term || self.index > index
    }

    /// Parses the name of a file in the directory; `None` if it is not a complete backup of this node.
    pub(super) fn parse(name: &str, prefix: &str) -> Option<Self> {
        let stem = name.strip_prefix(prefix)?.strip_suffix(SUFFIX)?;
        let (rest, index) = stem.rsplit_once('-')?;
        let (date, term) = rest.rsplit_once('-')?;
        let (day, time) = date.strip_suffix('Z')?.split_once('T')?;
        let hour = time.get(..2)?;
        let minute = time.get(2..4)?;
        let second = time.get(4..)?;
        let date: DateTime = format!("{day}T{hour}:{minute}:{second}Z").parse().ok()?;
        let parsed = Self {
            term: term.parse().ok()?,
            index: index.parse().ok()?,
            taken_s: date.unix_duration().as_secs(),
        };
        // Only a name that this program writes belongs to it.
        (parsed.file_name(prefix) == name).then_some(parsed)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let date = DateTime::from_unix_duration(Duration::from_secs(self.taken_s));
        let date = date.unwrap_or(DateTime::INFINITY).to_string().replace(':', "");
        write!(f, "{date}-{}-{}", self.term, self.index)
    }
}

/// Backups to delete once `newest` is complete, so that `keep` remain. Never `newest`, or one that is beyond it.
pub(super) fn surplus(mut all: Vec<BackupName>, newest: BackupName, keep: usize) -> Vec<BackupName> {
    all.retain(|name| *name != newest && !name.is_beyond(newest.term, newest.index));
    all.sort_unstable();
    let surplus = (all.len() + 1).saturating_sub(keep.max(1));
    all.truncate(surplus);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "c-node-1-";

    const fn name(term: u64, index: u64, taken_s: u64) -> BackupName {
        BackupName { term, index, taken_s }
    }

    #[test]
    fn a_node_recognises_its_own_backups_and_no_other_file() {
        let own = name(7, 1_205, 1_798_077_600);
        let file = own.file_name(PREFIX);
        assert_eq!(file, "c-node-1-2026-12-24T020000Z-7-1205.backup");
        assert_eq!(BackupName::parse(&file, PREFIX), Some(own));
        for other in [
            "c-node-11-2026-12-24T020000Z-7-1205.backup",
            "c-node-1-2026-12-24T020000Z-7-1205.backup.gz",
            "c-node-1-2026-12-24T020000Z-07-1205.backup",
            "c-node-1-2026-12-24T020000Z-1205.backup",
            "c-node-1-2026-13-24T020000Z-7-1205.backup",
            "c-node-1-partial",
            "c-node-1-before-the-upgrade.backup",
            "d-node-1-2026-12-24T020000Z-7-1205.backup",
        ] {
            assert_eq!(BackupName::parse(other, PREFIX), None, "{other}");
        }
    }

    #[test]
    fn the_oldest_by_the_log_are_deleted_whatever_the_clock_said() {
        let early = name(1, 10, 9_000);
        let late = name(1, 20, 100);
        let recovered = name(4, 25, 50);
        let check = |all: &[BackupName], newest, keep, expected: &[BackupName]| {
            assert_eq!(surplus(all.to_vec(), newest, keep), expected, "keep {keep}");
        };
        check(&[early, late, recovered], recovered, 3, &[]);
        check(&[early, late, recovered], recovered, 2, &[early]);
        check(&[early, late, recovered], recovered, 1, &[early, late]);
        check(&[early], early, 0, &[]);
        check(&[], early, 1, &[]);
    }

    #[test]
    fn backups_of_a_longer_history_are_neither_deleted_nor_counted() {
        let better = [name(5, 900, 10), name(5, 950, 20)];
        // A new founding, and a rollback that was followed by an election.
        for term in [1, 6] {
            let own = [name(term, 10, 30), name(term, 20, 40), name(term, 30, 50)];
            let all = [&better[..], &own].concat();
            assert_eq!(surplus(all.clone(), own[2], 3), []);
            assert_eq!(surplus(all, own[2], 1), own[..2]);
        }
        assert_eq!(BackupName::parse(&better[0].set_aside_name(PREFIX), PREFIX), None);
    }
}
