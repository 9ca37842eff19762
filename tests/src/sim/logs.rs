//! Invariants of the logs: the properties of the Raft paper, figure 3, as far as they concern the entries. Every log
//! that remains after a power cut is checked, entry by entry.

use std::{collections::BTreeMap, path::Path};

use rivven_raft::{
    NodeId,
    recovery::{LogPosition, OfflineError, verify_log},
};

/// Entries of all logs that were read, and the committed ones.
#[derive(Debug, Default)]
pub struct Logs {
    /// Hash of each entry, and the term of the entry before it.
    entries: BTreeMap<LogPosition, Entry>,
    /// Term of each entry that some node knew to be committed.
    committed: BTreeMap<u64, u64>,
    /// Number of entries that were compared with another node's log.
    pub compared: u64,
    /// Number of checked logs of former leaders.
    pub leaders: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    hash: u128,
    /// Term of the previous entry; `None` at the start of a log.
    before: Option<u64>,
    first: NodeId,
}

/// Contents of a log file.
#[derive(Clone, Debug)]
pub struct Log {
    /// Node that the log belongs to.
    pub node: NodeId,
    /// Term of the node.
    pub term: u64,
    /// Last entry that was purged after a snapshot.
    pub purged: Option<LogPosition>,
    /// Last entry that the node knew to be committed.
    pub committed: Option<LogPosition>,
    /// Position and hash of each entry.
    pub entries: Vec<(LogPosition, u128)>,
}

impl Log {
    /// Reads the log of `node` from a file.
    ///
    /// # Errors
    /// When the log is damaged.
    pub fn read(node: NodeId, path: &Path) -> Result<Self, OfflineError> {
        let mut entries = Vec::new();
        let check = verify_log(path, |place, hash| entries.push((place, hash)))?;
        Ok(Self {
            node,
            term: check.term,
            purged: check.purged,
            committed: check.committed,
            entries,
        })
    }
}

impl Logs {
    /// Checks a log, and returns its violations. `led` tells whether its node was the leader of the log's term;
    /// `before` is the highest index committed in earlier terms.
    pub fn take(&mut self, log: &Log, led: bool, before: Option<u64>) -> Vec<String> {
        let mut wrong = self.matching(log);
        wrong.extend(self.committed_stay(log));
        if led {
            self.leaders += 1;
            wrong.extend(self.complete(log, before));
        }
        wrong
    }

    /// Log matching: if two logs contain an entry with the same index and term, then the logs are identical in all
    /// entries up through the given index. This holds if equal positions have equal entries, and equal terms before
    /// them.
    fn matching(&mut self, log: &Log) -> Vec<String> {
        let mut wrong = Vec::new();
        let mut before = log.purged.map(|place| place.term);
        for (place, hash) in &log.entries {
            let entry = Entry {
                hash: *hash,
                before,
                first: log.node,
            };
            before = Some(place.term);
            let known = self.entries.entry(*place).or_insert(entry);
            if known.first != log.node {
                self.compared += 1;
            }
            let same_before =
                known.before.is_none() || entry.before.is_none() || known.before == entry.before;
            if known.hash != entry.hash || !same_before {
                wrong.push(format!(
                    "log matching: {place} of node {} is {entry:?}, and was {known:?}",
                    log.node
                ));
                break;
            }
            known.before = known.before.or(entry.before);
        }
        wrong
    }

    /// State machine safety: the committed entry at an index never changes.
    fn committed_stay(&mut self, log: &Log) -> Option<String> {
        let upto = log.committed?.index;
        let committed = log.entries.iter().take_while(|(place, _)| place.index <= upto);
        for (place, _) in committed {
            let known = *self.committed.entry(place.index).or_insert(place.term);
            if known != place.term {
                let node = log.node;
                let index = place.index;
                let term = place.term;
                return Some(format!(
                    "state machine safety: node {node} has entry {index} of term {term} committed, another one that of term \
                     {known}"
                ));
            }
        }
        None
    }

    /// Leader completeness: an entry committed in a term is in the logs of the leaders of all later terms.
    fn complete(&self, log: &Log, before: Option<u64>) -> Option<String> {
        let before = before?;
        let first = log.entries.first()?.0.index.min(before);
        let own: BTreeMap<u64, u64> = log
            .entries
            .iter()
            .map(|(place, _)| (place.index, place.term))
            .collect();
        let (missing, term) = self
            .committed
            .range(first..=before)
            .filter(|(index, _)| log.purged.is_none_or(|purged| **index > purged.index))
            .find(|(index, term)| own.get(index) != Some(term))?;
        Some(format!(
            "leader completeness: node {} led term {} without entry {missing} of term {term}, which was committed before",
            log.node, log.term
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates the log of a node in term 9. `entries` are terms and hashes, from index 1.
    fn log(node: NodeId, entries: &[(u64, u128)], committed: usize) -> Log {
        let entries: Vec<_> = (1..)
            .zip(entries)
            .map(|(index, (term, hash))| (LogPosition { term: *term, index }, *hash))
            .collect();
        let last = committed.checked_sub(1).and_then(|at| entries.get(at));
        Log {
            node,
            term: 9,
            purged: None,
            committed: last.map(|(place, _)| *place),
            entries,
        }
    }

    fn check(logs: &[(&Log, Option<u64>)], rule: Option<&str>) {
        let mut known = Logs::default();
        let wrong: Vec<String> = logs
            .iter()
            .flat_map(|(log, led)| known.take(log, led.is_some(), *led))
            .collect();
        match rule {
            None => assert!(wrong.is_empty(), "{wrong:?}"),
            Some(rule) => assert!(wrong.len() == 1 && wrong[0].starts_with(rule), "{wrong:?}"),
        }
    }

    #[test]
    fn equal_places_with_other_entries_are_wrong() {
        let one = log(1, &[(1, 10), (1, 11), (2, 12)], 0);
        // Uncommitted entries may have been replaced, and then all later entries may differ.
        check(&[(&one, None), (&log(2, &[(1, 10), (3, 13)], 0), None)], None);
        let other = log(2, &[(1, 10), (1, 99)], 0);
        check(&[(&one, None), (&other, None)], Some("log matching"));
    }

    #[test]
    fn equal_places_after_other_terms_are_wrong() {
        let one = log(1, &[(1, 10), (1, 11), (4, 12)], 0);
        let other = log(2, &[(1, 10), (2, 11), (4, 12)], 0);
        check(&[(&one, None), (&other, None)], Some("log matching"));
        // For a purged log only the term before its first entry is known; without that term, nothing is compared.
        let mut cut = log(2, &[(1, 10), (1, 11), (4, 12)], 0);
        cut.entries.drain(..2);
        check(&[(&one, None), (&cut, None)], None);
        cut.purged = Some(LogPosition { term: 3, index: 2 });
        check(&[(&one, None), (&cut, None)], Some("log matching"));
    }

    #[test]
    fn two_entries_committed_at_one_index_are_wrong() {
        let one = log(1, &[(1, 10), (1, 11)], 2);
        check(&[(&one, None), (&log(2, &[(1, 10), (2, 12)], 1), None)], None);
        let other = log(2, &[(1, 10), (2, 12)], 2);
        check(&[(&one, None), (&other, None)], Some("state machine safety"));
    }

    #[test]
    fn a_leader_without_what_was_committed_before_is_wrong() {
        let one = log(1, &[(1, 10), (1, 11), (1, 12)], 3);
        let short = log(2, &[(1, 10), (1, 11)], 2);
        let replaced = log(2, &[(1, 10), (1, 11), (8, 12)], 2);
        check(&[(&one, None), (&short, None), (&replaced, None)], None);
        check(&[(&one, None), (&short, Some(2))], None);
        check(&[(&one, None), (&short, Some(3))], Some("leader completeness"));
        check(&[(&one, None), (&replaced, Some(3))], Some("leader completeness"));
        // Purged entries need not be in the log.
        let mut cut = log(2, &[(1, 10), (1, 11), (1, 12), (8, 13)], 2);
        cut.entries.drain(..3);
        cut.purged = Some(LogPosition { term: 1, index: 3 });
        check(&[(&one, None), (&cut, Some(3))], None);
    }
}
