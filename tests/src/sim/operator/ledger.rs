//! [`Ledger`]: what clients were told, and the rules that it must meet. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// Start of every value that another cluster has stored.
pub(super) const FOREIGN: &str = "foreign-";

/// Place that is written once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Key(u64),
    /// Offset that a group has committed, or passed.
    Commit(u64),
    Record(u64),
}

impl Item {
    pub(super) const fn is_record(self) -> bool {
        matches!(self, Self::Record(_))
    }
}

/// Answers that the clients of one cluster got, in order.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    pub(super) acknowledged: Vec<(Item, String)>,
    /// Writes, by their index, that had no copy left when the operator accepted a loss.
    pub(super) given_up: BTreeSet<usize>,
    /// Records among them that still exist, so that each must be at some offset.
    pub(super) moved: BTreeSet<usize>,
    /// Fencing tokens of a lock that one client takes again and again.
    pub(super) tokens: Vec<u64>,
    /// Fencing tokens of the claims of a worker.
    pub(super) claims: Vec<u64>,
}

/// Read of all keys and all records.
#[derive(Clone, Debug, Default)]
pub(super) struct Look {
    /// Number of writes that were acknowledged before it began.
    pub(super) after: usize,
    pub(super) found: BTreeMap<Item, String>,
    /// Whether the read of the keys has failed, so that it says nothing about them.
    pub(super) lacks_keys: bool,
    /// The same for the records.
    pub(super) lacks_records: bool,
    /// Whether one node has called the cluster healthy both before and after it.
    pub(super) is_healthy: bool,
}

impl Ledger {
    /// Excuses the writes so far from the index `since` on, if they are `concerned`.
    pub(super) fn give_up(&mut self, since: usize, concerned: impl Fn(Item) -> bool) {
        let writes = self.acknowledged.iter().enumerate().skip(since);
        self.given_up.extend(
            writes
                .filter(|(_, (item, _))| concerned(*item))
                .map(|(index, _)| index),
        );
    }

    /// Lets the first records from the index `since` on that had these offsets be at any other.
    pub(super) fn move_records(&mut self, since: usize, offsets: Range<u64>) {
        for offset in offsets {
            let mut writes = self.acknowledged.iter().enumerate().skip(since);
            let first = writes
                .find(|(_, (item, _))| *item == Item::Record(offset))
                .map(|(index, _)| index);
            self.moved
                .extend(first.filter(|index| self.given_up.insert(*index)));
        }
    }

    /// Violations that a look shows at any time.
    pub(super) fn judge(&self, look: &Look) -> Vec<String> {
        let mixed = self.mixed(look).map(|what| format!("mixed: {what}"));
        let hidden = self.missing(look).filter(|_| look.is_healthy);
        let hidden = hidden.map(|what| format!("hidden: the cluster is called healthy while {what}"));
        mixed.into_iter().chain(hidden).collect()
    }

    /// Violations that a look shows once the operator has done all that the cluster has asked for.
    pub(super) fn conclude(&self, last: &Look) -> Vec<String> {
        let destroyed = match last.lacks_keys || last.lacks_records {
            true => Some("the keys or the records cannot be read".into()),
            false => self.missing(last),
        };
        let destroyed = destroyed.map(|what| format!("destroyed: in the end, {what}"));
        destroyed.into_iter().chain(self.judge(last)).collect()
    }

    /// Sign that the clients have met two histories.
    fn mixed(&self, look: &Look) -> Option<String> {
        if let Some((item, value)) = look.found.iter().find(|(_, value)| value.starts_with(FOREIGN)) {
            return Some(format!("{item:?} was read as {value}"));
        }
        let mut first = BTreeMap::new();
        for (index, (item, value)) in self.acknowledged.iter().enumerate() {
            if !self.given_up.contains(&index)
                && let Some(other) = first.insert(item, value)
            {
                return Some(format!(
                    "{item:?} was acknowledged for {other}, and again for {value}"
                ));
            }
        }
        let mut pairs = [&self.tokens, &self.claims]
            .into_iter()
            .flat_map(|all| all.iter().zip(all.iter().skip(1)));
        let (earlier, later) = pairs.find(|(earlier, later)| later <= earlier)?;
        Some(format!("the fencing token {later} follows {earlier}"))
    }

    /// Acknowledged writes that `look` should have found.
    fn missing(&self, look: &Look) -> Option<String> {
        let is_missing = |&(index, (item, value)): &(usize, &(Item, String))| {
            let is_unknown = if item.is_record() {
                look.lacks_records
            } else {
                look.lacks_keys
            };
            let is_nowhere = || look.found.values().all(|found| found != value);
            !is_unknown
                && match self.given_up.contains(&index) {
                    true => self.moved.contains(&index) && is_nowhere(),
                    false => look.found.get(item) != Some(value),
                }
        };
        let mut missing = self
            .acknowledged
            .iter()
            .enumerate()
            .take(look.after)
            .filter(is_missing);
        let (_, (item, _)) = missing.next()?;
        let count = missing.count() + 1;
        let all = look.after;
        Some(format!(
            "{count} of {all} acknowledged writes are missing, first {item:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the rules that a flawless history breaks after `change` of the ledger and a look: at once, and in the end.
    #[track_caller]
    fn check(change: impl FnOnce(&mut Ledger, &mut Look), at_once: &str, in_the_end: &str) {
        let acknowledged = vec![(Item::Key(1), "a".to_owned()), (Item::Record(0), "b".to_owned())];
        let mut look = Look {
            after: 2,
            found: acknowledged.iter().cloned().collect(),
            is_healthy: true,
            ..Look::default()
        };
        let mut ledger = Ledger {
            acknowledged,
            tokens: vec![3, 5],
            claims: vec![4],
            ..Ledger::default()
        };
        change(&mut ledger, &mut look);
        let rules = [ledger.judge(&look), ledger.conclude(&look)].map(|violations| {
            let rules: Vec<_> = violations
                .iter()
                .filter_map(|text| text.split(':').next())
                .collect();
            rules.join(" ")
        });
        assert_eq!(rules, [at_once, in_the_end]);
    }

    /// Like [`check`], with a look that lacks the record.
    #[track_caller]
    fn check_loss(change: impl FnOnce(&mut Ledger, &mut Look), at_once: &str, in_the_end: &str) {
        let change = |ledger: &mut Ledger, look: &mut Look| {
            look.found.pop_last();
            change(ledger, look);
        };
        check(change, at_once, in_the_end);
    }

    #[test]
    fn two_histories_are_rejected() {
        check(|_, _| {}, "", "");
        check(|ledger, _| ledger.tokens.push(5), "mixed", "mixed");
        check(|ledger, _| ledger.claims.push(2), "mixed", "mixed");
        check(
            |ledger, _| ledger.acknowledged.push((Item::Record(0), "c".into())),
            "mixed",
            "mixed",
        );
        check(
            |_, look| look.found.extend([(Item::Record(1), format!("{FOREIGN}1"))]),
            "mixed",
            "mixed",
        );
    }

    #[test]
    fn missing_data_is_rejected_under_a_healthy_verdict_and_in_the_end() {
        check(
            |_, look| look.found.extend([(Item::Key(1), "x".into())]),
            "hidden",
            "destroyed hidden",
        );
        check_loss(|_, _| {}, "hidden", "destroyed hidden");
        check_loss(|_, look| look.is_healthy = false, "", "destroyed");
        check_loss(|_, look| look.lacks_records = true, "", "destroyed");
        check_loss(|_, look| look.after = 1, "", "");
    }

    #[test]
    fn an_accepted_loss_excuses_only_writes_without_a_copy() {
        check_loss(|ledger, _| ledger.give_up(1, Item::is_record), "", "");
        check_loss(
            |ledger, _| ledger.give_up(2, Item::is_record),
            "hidden",
            "destroyed hidden",
        );
        check_loss(
            |ledger, _| ledger.give_up(0, |item| !item.is_record()),
            "hidden",
            "destroyed hidden",
        );
        check_loss(
            |ledger, _| ledger.move_records(0, 0..1),
            "hidden",
            "destroyed hidden",
        );
        let found_again = |offset: Option<u64>| {
            move |ledger: &mut Ledger, look: &mut Look| {
                ledger.give_up(0, Item::is_record);
                ledger.moved.insert(1);
                look.found
                    .extend(offset.map(|offset| (Item::Record(offset), "b".into())));
            }
        };
        check_loss(found_again(Some(9)), "", "");
        check_loss(found_again(None), "hidden", "destroyed hidden");
    }
}
