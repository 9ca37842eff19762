//! [`BackupName`]: names of scheduled backups, which tell the node's own files from all others. Pure.

use std::{collections::BTreeMap, fmt};

use jiff::{Timestamp, civil::DateTime, tz::Offset};
use rivven_types::{ClusterId, NodeId, internal::SplitMix64};

/// Suffix of complete backups.
const SUFFIX: &str = ".backup";

/// Start of the suffix of earlier incomplete backups. It continues with [`Lacked`] in hexadecimal.
const INCOMPLETE: &str = ".incomplete-";

/// Suffix of backups of another history, which are never deleted.
const OTHER_HISTORY: &str = ".other-history.backup";

/// Form of the time in a name: ISO 8601 without the colons, which some file systems refuse.
const DATE_FORMAT: &str = "%Y-%m-%dT%H%M%SZ";

/// Scheduled backup. The order is that of the log, so a clock that jumps does not affect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupName {
    /// Term of the last entry.
    pub(super) term: u64,
    /// Index of the last entry.
    pub(super) index: u64,
    /// Time of the backup in seconds since the Unix epoch.
    pub(super) taken_s: u64,
    /// Services that the backup lacks; `None` if it is complete.
    pub(super) lacked: Option<Lacked>,
}

/// Hash of the names of the services that a backup lacks. The names themselves could be too long for a file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lacked(u64);

impl Lacked {
    /// `services` must be sorted.
    pub(super) fn of<'a>(services: impl IntoIterator<Item = &'a str>) -> Self {
        let bytes = services.into_iter().flat_map(|name| name.bytes().chain(*b"/"));
        Self(bytes.fold(0, |hash, byte| SplitMix64::mix(hash ^ u64::from(byte))))
    }
}

/// Start of the names of all files that a node, or the command `backup save`, writes to the directory.
pub(super) fn prefix(cluster: ClusterId, node: Option<NodeId>) -> String {
    match node {
        Some(node) => format!("{cluster}-node-{node}-"),
        None => format!("{cluster}-job-"),
    }
}

/// Cluster and node whose [`prefix`] begins `name`.
pub(super) fn writer_of(name: &str) -> Option<(ClusterId, Option<NodeId>)> {
    if let Some((cluster, _)) = name.split_once("-job-") {
        return Some((cluster.parse().ok()?, None));
    }
    let (cluster, rest) = name.split_once("-node-")?;
    Some((cluster.parse().ok()?, Some(rest.split_once('-')?.0.parse().ok()?)))
}

impl BackupName {
    /// File name, such as `<cluster>-node-1-2026-12-24T020000Z-7-1205.backup`.
    pub(super) fn file_name(&self, prefix: &str) -> String {
        match self.lacked {
            None => format!("{prefix}{self}{SUFFIX}"),
            Some(Lacked(hash)) => format!("{prefix}{self}{INCOMPLETE}{hash:016x}"),
        }
    }

    /// File name of a backup of another history, which [`Self::parse`] does not accept.
    pub(super) fn set_aside_name(&self, prefix: &str) -> String {
        format!("{prefix}{self}{OTHER_HISTORY}")
    }

    /// Parses a name from [`Self::set_aside_name`].
    pub(super) fn parse_set_aside(name: &str, prefix: &str) -> Option<Self> {
        Self::parse(&format!("{}{SUFFIX}", name.strip_suffix(OTHER_HISTORY)?), prefix)
    }

    /// Whether this backup is beyond the entry with this term and index. Within one history neither goes back, so a
    /// backup that is beyond a later one has writes that a new founding, a rollback or a recovery has lost.
    pub(super) const fn is_beyond(&self, term: u64, index: u64) -> bool {
        self.term > term || self.index > index
    }

    /// Parses the name of a file in the directory; `None` if it is not a dated backup of this node.
    pub(super) fn parse(name: &str, prefix: &str) -> Option<Self> {
        let rest = name.strip_prefix(prefix)?;
        let (stem, lacked) = match rest.split_once(INCOMPLETE) {
            Some((stem, hash)) => (stem, Some(Lacked(u64::from_str_radix(hash, 16).ok()?))),
            None => (rest.strip_suffix(SUFFIX)?, None),
        };
        let (rest, index) = stem.rsplit_once('-')?;
        let (date, term) = rest.rsplit_once('-')?;
        let date = DateTime::strptime(DATE_FORMAT, date).ok()?;
        let date = Offset::UTC.to_timestamp(date).ok()?;
        let parsed = Self {
            term: term.parse().ok()?,
            index: index.parse().ok()?,
            taken_s: date.as_second().try_into().ok()?,
            lacked,
        };
        // Only a name that this program writes belongs to it.
        (parsed.file_name(prefix) == name).then_some(parsed)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = i64::try_from(self.taken_s)
            .ok()
            .and_then(|seconds| Timestamp::from_second(seconds).ok());
        let date = time.unwrap_or(Timestamp::MAX).strftime(DATE_FORMAT);
        write!(f, "{date}-{}-{}", self.term, self.index)
    }
}

/// Backups to delete once `newest` is written, the oldest first. Never `newest`, or one that is beyond it.
///
/// A backup is deleted when `keep` later backups have everything that it has. These are the complete ones, and those
/// that lack the same services. So the keys and each service keep their last `keep` versions, whichever service fails.
pub(super) fn surplus(mut all: Vec<BackupName>, newest: BackupName, keep: usize) -> Vec<BackupName> {
    all.retain(|name| *name != newest && !name.is_beyond(newest.term, newest.index));
    all.sort_unstable();
    let mut later = BTreeMap::from([(newest.lacked, 1)]);
    let mut surplus = Vec::new();
    for name in all.into_iter().rev() {
        let count = |lacked: Option<Lacked>| later.get(&lacked).copied().unwrap_or(0_usize);
        let alike = name.lacked.map_or(0, |lacked| count(Some(lacked)));
        if count(None) + alike >= keep.max(1) {
            surplus.push(name);
        }
        *later.entry(name.lacked).or_default() += 1;
    }
    surplus.reverse();
    surplus
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "c-node-1-";

    const fn name(term: u64, index: u64, taken_s: u64) -> BackupName {
        BackupName {
            term,
            index,
            taken_s,
            lacked: None,
        }
    }

    #[test]
    fn a_node_recognises_its_own_backups_and_no_other_file() {
        let own = name(7, 1_205, 1_798_077_600);
        let file = own.file_name(PREFIX);
        assert_eq!(file, "c-node-1-2026-12-24T020000Z-7-1205.backup");
        assert_eq!(BackupName::parse(&file, PREFIX), Some(own));
        let incomplete = BackupName {
            lacked: Some(Lacked(0xab)),
            ..own
        };
        let file = incomplete.file_name(PREFIX);
        assert_eq!(
            file,
            "c-node-1-2026-12-24T020000Z-7-1205.incomplete-00000000000000ab"
        );
        assert_eq!(BackupName::parse(&file, PREFIX), Some(incomplete));
        for other in [
            "c-node-1-incomplete",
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
    fn the_keys_and_each_service_keep_their_last_versions_whichever_service_fails() {
        const FAILURES: [&[&str]; 4] = [&[], &["mail"], &["rivven-state"], &["mail", "rivven-state"]];
        for (seed, keep) in (0..12).zip([1, 2, 7].into_iter().cycle()) {
            let mut random = SplitMix64::new(seed, 0);
            let mut failing = FAILURES[0];
            let mut written = Vec::new();
            let mut kept = Vec::new();
            for day in 1..=365 {
                if random.happens(0.1) {
                    failing = FAILURES[usize::try_from(random.below(4)).unwrap()];
                }
                let lacked = (!failing.is_empty()).then(|| Lacked::of(failing.iter().copied()));
                let newest = BackupName {
                    lacked,
                    ..name(1, day, day)
                };
                written.push((newest, failing));
                kept.push(newest);
                let deleted = surplus(kept.clone(), newest, keep);
                kept.retain(|name| !deleted.contains(name));
                assert!(kept.len() <= FAILURES.len() * keep, "seed {seed}, day {day}");
                for part in ["keys", "mail", "rivven-state"] {
                    let versions = written.iter().rev().filter(|(_, lacked)| !lacked.contains(&part));
                    let are_kept = versions.take(keep).all(|(name, _)| kept.contains(name));
                    assert!(are_kept, "seed {seed}, day {day}, {part}");
                }
            }
        }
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
