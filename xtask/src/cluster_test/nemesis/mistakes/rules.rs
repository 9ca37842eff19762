//! The four rules: never mix, never destroy, never hide, and advice does no harm.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use super::mistake::Volume;

/// Number of a write, in the order in which the writes began. The write stores it as its value.
pub(super) type WriteId = u64;
/// Partition and offset of a record.
pub(super) type Position = (u32, u64);

/// Acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    Key,
    Record(Position),
    /// Committed offset of the group.
    Commit,
}

/// Answers to the clients, and the losses that the mistake and the operator allow.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// First write to this cluster. Earlier ones went to another.
    pub(super) first: WriteId,
    pub(super) next: WriteId,
    pub(super) acknowledged: BTreeMap<WriteId, Write>,
    /// Fencing tokens of the lock and of the group's claim, in the order in which they were given out.
    pub(super) lock_tokens: Vec<u64>,
    pub(super) claim_tokens: Vec<u64>,
    /// Commits after which an earlier offset was read. Later commits would conceal their loss.
    pub(super) rewound: BTreeSet<WriteId>,
    /// Writes of which the mistake may have left no copy, if they are in that volume.
    pub(super) exposed: BTreeSet<(Volume, WriteId)>,
    /// Volumes for which the operator has run a command that accepts a loss, with the next write at that time.
    pub(super) accepted: BTreeMap<Volume, WriteId>,
}

/// Content of a cluster whose `status` says HEALTHY.
#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    pub(super) keys: BTreeSet<WriteId>,
    pub(super) records: BTreeMap<Position, WriteId>,
    /// The topic still asks for three replicas, and for two in sync.
    pub(super) is_as_safe: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    NeverMix,
    NeverDestroy,
    NeverHide,
    AdviceDoesNoHarm,
}

/// Broken rule, with the evidence.
#[derive(Debug)]
pub(super) struct Breach(pub(super) Rule, pub(super) String);

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "breach of {:?}: {}", self.0, self.1)
    }
}

impl std::error::Error for Breach {}

impl Write {
    const fn volume(self) -> Volume {
        match self {
            Self::Key | Self::Commit => Volume::Data,
            Self::Record(_) => Volume::Store,
        }
    }

    pub(super) const fn kind(self) -> &'static str {
        match self {
            Self::Key => "keys",
            Self::Record(_) => "records",
            Self::Commit => "commits",
        }
    }
}

impl History {
    pub(super) const fn begin(&mut self) -> WriteId {
        self.next += 1;
        self.next - 1
    }

    /// Notes the committed offset that the group's only worker has read.
    pub(super) fn read_offset(&mut self, offset: Option<WriteId>) {
        let later = self.acknowledged.range(offset.map_or(0, |id| id + 1)..);
        self.rewound.extend(
            later
                .filter(|(_, write)| **write == Write::Commit)
                .map(|(id, _)| id),
        );
    }

    /// Allows the loss of the writes to `volume` so far, unless they are in `copied`.
    pub(super) fn expose(&mut self, volume: Volume, copied: &BTreeSet<WriteId>) {
        let ids = (self.first..self.next).filter(|id| !copied.contains(id));
        self.exposed.extend(ids.map(|id| (volume, id)));
    }

    /// Notes that the operator has accepted a loss of earlier writes.
    pub(super) fn accept_loss(&mut self, volume: Volume) {
        self.accepted.insert(volume, self.next);
    }

    /// Checks the rules, and returns the numbers of the writes that were lost within them, by kind.
    pub(super) fn check(&self, contents: &Contents) -> Result<BTreeMap<&'static str, usize>, Breach> {
        self.check_one_history(contents)?;
        let records: BTreeSet<_> = contents.records.values().collect();
        let mut lost = BTreeMap::new();
        for (id, write) in &self.acknowledged {
            let is_accepted = self.accepted.get(&write.volume()).is_some_and(|until| id < until);
            let breach = |rule, fact| Err(Breach(rule, format!("write {id}, {write:?}, {fact}")));
            match write {
                Write::Key if contents.keys.contains(id) => continue,
                Write::Commit if !self.rewound.contains(id) => continue,
                Write::Record(position) if contents.records.get(position) == Some(id) => continue,
                // It was set aside, and appended again.
                Write::Record(_) if records.contains(id) && is_accepted => continue,
                Write::Record(_) if records.contains(id) => return breach(Rule::NeverHide, "has moved"),
                Write::Key | Write::Commit | Write::Record(_) => {}
            }
            match (self.exposed.contains(&(write.volume(), *id)), is_accepted) {
                (true, true) => *lost.entry(write.kind()).or_default() += 1,
                (true, false) => return breach(Rule::NeverHide, "is gone, and no loss was accepted"),
                (false, true) => {
                    return breach(Rule::AdviceDoesNoHarm, "was given up, although it had a copy");
                }
                (false, false) => return breach(Rule::NeverDestroy, "is gone, although it had a copy"),
            }
        }
        if !contents.is_as_safe {
            return Err(Breach(
                Rule::AdviceDoesNoHarm,
                "the cluster is less safe than before".into(),
            ));
        }
        Ok(lost)
    }

    /// Checks that the files of a store have the records of one cluster only.
    pub(super) fn check_store(&self, records: &BTreeSet<WriteId>) -> Result<(), Breach> {
        match records
            .range(..self.first)
            .next()
            .and(records.range(self.first..).next())
        {
            Some(id) => Err(Breach(
                Rule::NeverMix,
                format!("write {id} is in the store of another cluster"),
            )),
            None => Ok(()),
        }
    }

    fn check_one_history(&self, contents: &Contents) -> Result<(), Breach> {
        let mut read = contents.keys.iter().chain(contents.records.values());
        if let Some(id) = read.find(|id| **id < self.first) {
            return Err(Breach(
                Rule::NeverMix,
                format!("write {id} went to another cluster"),
            ));
        }
        let mut pairs = self.lock_tokens.windows(2).chain(self.claim_tokens.windows(2));
        match pairs.find(|pair| pair.first() >= pair.last()) {
            Some(pair) => Err(Breach(
                Rule::NeverMix,
                format!("fencing tokens do not rise: {pair:?}"),
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut History, &mut Contents);

    /// Loss of each kind of write, with its volume and the other one.
    const LOSSES: [(Change, Volume, Volume); 4] = [
        (|_, read| read.keys.clear(), Volume::Data, Volume::Store),
        (|told, _| told.read_offset(Some(11)), Volume::Data, Volume::Store),
        (|_, read| read.records.clear(), Volume::Store, Volume::Data),
        (
            |_, read| read.records = [((0, 0), 13)].into(),
            Volume::Store,
            Volume::Data,
        ),
    ];

    /// Checks an intact history after `change`. Returns the number of lost writes.
    fn check(change: impl FnOnce(&mut History, &mut Contents)) -> Result<usize, Rule> {
        let mut told = History {
            first: 10,
            next: 14,
            acknowledged: [(10, Write::Key), (11, Write::Record((0, 0))), (12, Write::Commit)].into(),
            lock_tokens: vec![5, 9],
            claim_tokens: vec![1, 2],
            ..History::default()
        };
        let mut read = Contents {
            keys: [10].into(),
            records: [((0, 0), 11)].into(),
            is_as_safe: true,
        };
        told.read_offset(Some(12));
        change(&mut told, &mut read);
        told.check(&read)
            .map(|lost| lost.values().sum())
            .map_err(|breach| breach.0)
    }

    #[test]
    fn a_write_without_an_answer_may_appear() {
        assert_eq!(check(|_, _| ()), Ok(0));
        assert_eq!(check(|_, read| read.keys.extend([13])), Ok(0));
    }

    #[test]
    fn foreign_data_and_repeated_tokens_mix_histories() {
        assert_eq!(check(|_, read| read.keys.extend([9])), Err(Rule::NeverMix));
        assert_eq!(
            check(|_, read| read.records.extend([((1, 0), 9)])),
            Err(Rule::NeverMix)
        );
        assert_eq!(check(|told, _| told.lock_tokens.push(9)), Err(Rule::NeverMix));
        assert_eq!(check(|told, _| told.claim_tokens.push(1)), Err(Rule::NeverMix));
    }

    #[test]
    fn a_store_has_the_records_of_one_cluster() {
        let told = History {
            first: 10,
            ..History::default()
        };
        let passes = [[8, 9], [9, 10], [10, 11]].map(|records| told.check_store(&records.into()).is_ok());
        assert_eq!(passes, [true, false, true]);
    }

    #[test]
    fn a_loss_must_be_both_unavoidable_and_accepted() {
        for (lose, own, other) in LOSSES {
            for (exposed, accepted, expected) in [
                (own, own, Ok(1)),
                (other, other, Err(Rule::NeverDestroy)),
                (own, other, Err(Rule::NeverHide)),
                (other, own, Err(Rule::AdviceDoesNoHarm)),
            ] {
                let found = check(|told, read| {
                    lose(told, read);
                    told.expose(exposed, &BTreeSet::new());
                    told.accept_loss(accepted);
                });
                assert_eq!(found, expected);
            }
        }
    }

    #[test]
    fn a_record_changes_its_offset_only_after_its_loss_was_accepted() {
        for (accepted_at, expected) in [(11, Err(Rule::NeverHide)), (12, Ok(0))] {
            let found = check(|told, read| {
                read.records = [((0, 0), 13), ((0, 1), 11)].into();
                told.accepted.insert(Volume::Store, accepted_at);
            });
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn advice_may_not_lower_safety() {
        assert_eq!(
            check(|_, read| read.is_as_safe = false),
            Err(Rule::AdviceDoesNoHarm)
        );
    }
}
