//! [`Ledger`]: what the modest client was told, and the rules that this must meet. No I/O happens here.
//!
//! Each violation begins with its rule: `mixed`, `destroyed` or `hidden`.

use std::collections::{BTreeMap, BTreeSet};

use crate::Loss;

/// Number of a write, in the order in which the writes began. The write stores it as its value.
pub(crate) type WriteId = u64;

pub(crate) type Writes = BTreeSet<WriteId>;

/// Place of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
}

/// Acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Key,
    /// Committed offset of the group.
    Commit,
    Record(Position),
}

/// Answers that the client of one cluster got, and the losses that the operator has had to accept.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    /// First write to this cluster. Earlier ones went to another.
    pub(crate) first: WriteId,
    pub(crate) next: WriteId,
    pub(crate) acknowledged: BTreeMap<WriteId, Write>,
    /// Fencing tokens of the lock and of the group's claim, in the order in which they were given out.
    pub(crate) lock_tokens: Vec<u64>,
    pub(crate) claim_tokens: Vec<u64>,
    /// Commits after which the worker has read an earlier offset. Later commits would conceal their loss.
    rewound: Writes,
    /// Writes that had no usable copy left when the operator accepted their loss.
    pub(crate) given_up: Writes,
    /// Records among them that exist after all, so that each must be at some offset.
    pub(crate) moved: Writes,
}

/// Read of all keys and all records.
#[derive(Clone, Debug, Default)]
pub(crate) struct Look {
    /// Writes that were acknowledged before it began.
    pub(crate) expected: Writes,
    /// `None` if the read has failed, so that it says nothing about them.
    pub(crate) keys: Option<Keys>,
    pub(crate) records: Option<BTreeMap<Position, WriteId>>,
    /// Whether one node has called the cluster healthy both before and after it.
    pub(crate) is_healthy: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Keys {
    pub(crate) values: Writes,
    /// Committed offset of the group.
    pub(crate) offset: Option<WriteId>,
}

impl Write {
    pub(crate) const fn is_record(self) -> bool {
        matches!(self, Self::Record(_))
    }

    pub(crate) fn is_in(self, loss: &Loss) -> bool {
        matches!(self, Self::Record(at) if at.partition == loss.partition && loss.offsets.contains(&at.offset))
    }

    pub(crate) const fn kind(self) -> &'static str {
        match self {
            Self::Key => "keys",
            Self::Commit => "commits",
            Self::Record(_) => "records",
        }
    }
}

impl Ledger {
    /// Ledger for a cluster that replaces the one of this ledger.
    pub(crate) fn of_next_cluster(&self) -> Self {
        Self {
            first: self.next,
            next: self.next,
            ..Self::default()
        }
    }

    pub(crate) const fn begin(&mut self) -> WriteId {
        self.next += 1;
        self.next - 1
    }

    /// Writes that are acknowledged so far.
    pub(crate) fn written(&self) -> Writes {
        self.acknowledged.keys().copied().collect()
    }

    /// Notes the committed offset that the group's only worker has read.
    pub(crate) fn read_offset(&mut self, offset: Option<WriteId>) {
        let later = self.acknowledged.range(offset.map_or(0, |id| id + 1)..);
        let commits = later.filter(|(_, write)| **write == Write::Commit);
        self.rewound.extend(commits.map(|(id, _)| id));
    }

    /// Those of the `candidates` that are `concerned`.
    pub(crate) fn among(&self, candidates: &Writes, concerned: impl Fn(Write) -> bool) -> Writes {
        let is_concerned = |id: &WriteId| self.acknowledged.get(id).is_some_and(|write| concerned(*write));
        candidates.iter().copied().filter(is_concerned).collect()
    }

    /// Lets the first of the `candidates` at each of these offsets be at any other offset.
    pub(crate) fn move_records(&mut self, candidates: &Writes, from: &Loss) {
        let mut offsets = BTreeSet::new();
        for id in self.among(candidates, |write| write.is_in(from)) {
            if let Some(Write::Record(position)) = self.acknowledged.get(&id)
                && offsets.insert(position.offset)
                && self.given_up.insert(id)
            {
                self.moved.insert(id);
            }
        }
    }

    /// Violations that a look shows at any time.
    pub(crate) fn judge(&self, look: &Look) -> Vec<String> {
        let mixed = self.mixed(look).map(|what| format!("mixed: {what}"));
        let hidden = self.missing(look).filter(|_| look.is_healthy);
        let hidden = hidden.map(|what| format!("hidden: the cluster is called healthy while {what}"));
        mixed.into_iter().chain(hidden).collect()
    }

    /// Violations that a look shows once the operator has done all that the cluster has asked for.
    pub(crate) fn conclude(&self, last: &Look) -> Vec<String> {
        let destroyed = match last.keys.is_none() || last.records.is_none() {
            true => Some("the keys or the records cannot be read".into()),
            false => self.missing(last),
        };
        let destroyed = destroyed.map(|what| format!("destroyed: in the end, {what}"));
        destroyed.into_iter().chain(self.judge(last)).collect()
    }

    /// Violation if the files of one store have records of two clusters.
    pub(crate) fn judge_store(&self, records: &Writes) -> Option<String> {
        records.range(..self.first).next()?;
        let own = records.range(self.first..).next()?;
        Some(format!("mixed: write {own} is in the store of another cluster"))
    }

    /// Numbers of the writes that were given up and that `look` lacks, by kind.
    pub(crate) fn accepted_losses(&self, look: &Look) -> BTreeMap<&'static str, usize> {
        let mut lost = BTreeMap::new();
        for (id, write) in &self.acknowledged {
            if self.given_up.contains(id) && self.is_absent(*id, *write, look) && is_nowhere(*id, look) {
                *lost.entry(write.kind()).or_default() += 1;
            }
        }
        lost
    }

    /// Sign that the client has met two histories.
    fn mixed(&self, look: &Look) -> Option<String> {
        let keys = look.keys.iter().flat_map(|keys| &keys.values);
        let mut read = keys.chain(look.records.iter().flat_map(BTreeMap::values));
        if let Some(id) = read.find(|id| **id < self.first) {
            return Some(format!("write {id} went to another cluster, and was read"));
        }
        let mut taken = BTreeMap::new();
        for (id, write) in &self.acknowledged {
            if let Write::Record(position) = write
                && !self.given_up.contains(id)
                && let Some(other) = taken.insert(position, id)
            {
                return Some(format!(
                    "{position:?} was acknowledged for write {other}, and again for {id}"
                ));
            }
        }
        let mut pairs = self
            .lock_tokens
            .array_windows()
            .chain(self.claim_tokens.array_windows());
        let pair = pairs.find(|[earlier, later]| earlier >= later)?;
        Some(format!("fencing tokens do not rise: {pair:?}"))
    }

    /// Acknowledged writes that `look` should have found.
    fn missing(&self, look: &Look) -> Option<String> {
        let is_missing = |&(id, write): &(&WriteId, &Write)| match self.given_up.contains(id) {
            true => self.moved.contains(id) && look.records.is_some() && is_nowhere(*id, look),
            false => self.is_absent(*id, *write, look),
        };
        let expected = self
            .acknowledged
            .iter()
            .filter(|(id, _)| look.expected.contains(id));
        let mut missing = expected.filter(is_missing);
        let (id, write) = missing.next()?;
        let count = missing.count() + 1;
        let all = look.expected.len();
        Some(format!(
            "{count} of {all} acknowledged writes are missing, first write {id}, {write:?}"
        ))
    }

    /// Whether `look` shows that a write is not at its place.
    fn is_absent(&self, id: WriteId, write: Write, look: &Look) -> bool {
        let keys = look.keys.as_ref();
        match write {
            Write::Key => keys.is_some_and(|keys| !keys.values.contains(&id)),
            Write::Commit => self.rewound.contains(&id) || keys.is_some_and(|keys| keys.offset < Some(id)),
            Write::Record(at) => (look.records.as_ref()).is_some_and(|records| records.get(&at) != Some(&id)),
        }
    }
}

fn is_nowhere(id: WriteId, look: &Look) -> bool {
    look.records
        .iter()
        .flat_map(BTreeMap::values)
        .all(|found| *found != id)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: WriteId = 10;
    const RECORD: WriteId = 11;
    const COMMIT: WriteId = 12;

    type Change = fn(&mut Ledger, &mut Look);

    /// Loss of each kind of write.
    const LOSSES: [(WriteId, Change); 5] = [
        (KEY, |_, look| keys(look).values.clear()),
        (COMMIT, |_, look| keys(look).offset = Some(COMMIT - 1)),
        (COMMIT, |ledger, _| ledger.read_offset(None)),
        (RECORD, |_, look| records(look).clear()),
        (RECORD, |_, look| records(look).extend([(at(0), 13)])),
    ];

    const fn at(offset: u64) -> Position {
        Position { partition: 0, offset }
    }

    fn keys(look: &mut Look) -> &mut Keys {
        look.keys.as_mut().unwrap()
    }

    fn records(look: &mut Look) -> &mut BTreeMap<Position, WriteId> {
        look.records.as_mut().unwrap()
    }

    /// Checks the rules that a flawless history breaks after `change`: at once, and in the end.
    #[track_caller]
    fn check(change: impl FnOnce(&mut Ledger, &mut Look), at_once: &str, in_the_end: &str) {
        let mut ledger = Ledger {
            first: KEY,
            acknowledged: [
                (KEY, Write::Key),
                (RECORD, Write::Record(at(0))),
                (COMMIT, Write::Commit),
            ]
            .into(),
            lock_tokens: vec![3, 5],
            claim_tokens: vec![4],
            ..Ledger::default()
        };
        ledger.read_offset(Some(COMMIT));
        let mut look = Look {
            expected: ledger.written(),
            keys: Some(Keys {
                values: [KEY].into(),
                offset: Some(COMMIT),
            }),
            records: Some([(at(0), RECORD)].into()),
            is_healthy: true,
        };
        change(&mut ledger, &mut look);
        let rules = [ledger.judge(&look), ledger.conclude(&look)].map(|violations| {
            Vec::from_iter(violations.iter().filter_map(|text| text.split(':').next())).join(" ")
        });
        assert_eq!(rules, [at_once, in_the_end]);
    }

    #[test]
    fn a_write_without_an_answer_may_appear() {
        check(|_, _| {}, "", "");
        check(|_, look| keys(look).values.extend([13]), "", "");
    }

    #[test]
    fn two_histories_are_rejected() {
        let mixtures: [Change; 5] = [
            |ledger, _| ledger.lock_tokens.push(5),
            |ledger, _| ledger.claim_tokens.push(2),
            |ledger, _| ledger.acknowledged.extend([(13, Write::Record(at(0)))]),
            |_, look| keys(look).values.extend([9]),
            |_, look| records(look).extend([(at(1), 9)]),
        ];
        for mix in mixtures {
            check(mix, "mixed", "mixed");
        }
    }

    #[test]
    fn a_store_has_the_records_of_one_cluster() {
        let ledger = Ledger {
            first: 10,
            ..Ledger::default()
        };
        let passes = [[8, 9], [9, 10], [10, 11]].map(|records| ledger.judge_store(&records.into()).is_none());
        assert_eq!(passes, [true, false, true]);
    }

    #[test]
    fn missing_data_is_rejected_under_a_healthy_verdict_and_in_the_end() {
        for (id, lose) in LOSSES {
            let check_loss = |change: &dyn Fn(&mut Ledger, &mut Look), at_once, in_the_end| {
                let both = |ledger: &mut Ledger, look: &mut Look| {
                    lose(ledger, look);
                    change(ledger, look);
                };
                check(both, at_once, in_the_end);
            };
            check_loss(&|_, _| {}, "hidden", "destroyed hidden");
            check_loss(&|_, look| look.is_healthy = false, "", "destroyed");
            check_loss(&|_, look| look.expected.retain(|other| *other != id), "", "");
            check_loss(&|ledger, _| ledger.given_up.extend([id]), "", "");
            check_loss(
                &|ledger, _| ledger.given_up.extend([id + 1]),
                "hidden",
                "destroyed hidden",
            );
        }
        check(|_, look| look.records = None, "", "destroyed");
    }

    #[test]
    fn a_record_that_was_appended_again_may_have_another_offset_but_must_exist() {
        let moved_to = |offset: Option<u64>, is_excused: bool| {
            move |ledger: &mut Ledger, look: &mut Look| {
                let from = Loss {
                    partition: u32::from(!is_excused),
                    offsets: 0..1,
                };
                ledger.move_records(&[RECORD].into(), &from);
                *records(look) = offset.map(|offset| (at(offset), RECORD)).into_iter().collect();
            }
        };
        check(moved_to(Some(9), true), "", "");
        check(moved_to(Some(9), false), "hidden", "destroyed hidden");
        check(moved_to(None, true), "hidden", "destroyed hidden");
    }
}
