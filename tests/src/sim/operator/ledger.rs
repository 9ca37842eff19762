//! [`Ledger`]: what clients were told, and the rules that it must meet. Pure.

use std::collections::BTreeMap;

/// Start of every value that another cluster has stored.
pub(super) const FOREIGN: &str = "foreign-";

/// Place that is written once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Key(u64),
    Record(u64),
}

/// Answers that the clients of one cluster got, in order.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    pub(super) acknowledged: Vec<(Item, String)>,
    /// Fencing tokens of a lock that one client takes again and again.
    pub(super) tokens: Vec<u64>,
    /// Reads while wrong files were in place.
    pub(super) looks: Vec<Look>,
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
    /// Violations, given the `last` look, for which all files were back in place.
    pub(super) fn judge(&self, last: &Look) -> Vec<String> {
        let mixed = self.mixed(last).map(|what| format!("mixed: {what}"));
        let destroyed = match last.lacks_keys || last.lacks_records {
            true => Some("the keys or the records cannot be read".into()),
            false => self.missing(last),
        };
        let mut healthy = self.looks.iter().chain([last]).filter(|look| look.is_healthy);
        let hidden = healthy.find_map(|look| self.missing(look));
        let destroyed = destroyed.map(|what| format!("destroyed: with all files back, {what}"));
        let hidden = hidden.map(|what| format!("hidden: the cluster is called healthy while {what}"));
        [mixed, destroyed, hidden].into_iter().flatten().collect()
    }

    /// Sign that the clients have met two histories.
    fn mixed(&self, last: &Look) -> Option<String> {
        let mut found = self.looks.iter().chain([last]).flat_map(|look| &look.found);
        if let Some((item, value)) = found.find(|(_, value)| value.starts_with(FOREIGN)) {
            return Some(format!("{item:?} was read as {value}"));
        }
        let mut first = BTreeMap::new();
        for (item, value) in &self.acknowledged {
            if let Some(other) = first.insert(item, value) {
                return Some(format!(
                    "{item:?} was acknowledged for {other}, and again for {value}"
                ));
            }
        }
        let mut pairs = self.tokens.iter().zip(self.tokens.iter().skip(1));
        let (earlier, later) = pairs.find(|(earlier, later)| later <= earlier)?;
        Some(format!("the fencing token {later} follows {earlier}"))
    }

    /// Acknowledged writes that `look` should have found.
    fn missing(&self, look: &Look) -> Option<String> {
        let is_missing = |(item, value): &&(Item, String)| {
            let is_unknown = match item {
                Item::Key(_) => look.lacks_keys,
                Item::Record(_) => look.lacks_records,
            };
            !is_unknown && look.found.get(item) != Some(value)
        };
        let mut missing = self.acknowledged.iter().take(look.after).filter(is_missing);
        let (item, _) = missing.next()?;
        let (count, all) = (missing.count() + 1, look.after);
        Some(format!(
            "{count} of {all} acknowledged writes are missing, first {item:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the rules that a flawless history breaks after `change` of the ledger and the last look.
    #[track_caller]
    fn check(change: impl FnOnce(&mut Ledger, &mut Look), expected: &[&str]) {
        let acknowledged = vec![(Item::Key(1), "a".to_owned()), (Item::Record(0), "b".to_owned())];
        let mut last = Look {
            after: 2,
            found: acknowledged.iter().cloned().collect(),
            is_healthy: true,
            ..Look::default()
        };
        let mut ledger = Ledger {
            acknowledged,
            tokens: vec![3, 5],
            looks: vec![last.clone()],
        };
        change(&mut ledger, &mut last);
        let violations = ledger.judge(&last);
        let rules: Vec<_> = violations
            .iter()
            .filter_map(|text| text.split(':').next())
            .collect();
        assert_eq!(rules, expected, "{violations:?}");
    }

    #[test]
    fn two_histories_are_rejected() {
        check(|_, _| {}, &[]);
        check(|ledger, _| ledger.tokens.push(5), &["mixed"]);
        check(
            |ledger, _| ledger.acknowledged.push((Item::Record(0), "c".into())),
            &["mixed"],
        );
        let foreign = || [(Item::Record(1), format!("{FOREIGN}1"))];
        check(|ledger, _| ledger.looks[0].found.extend(foreign()), &["mixed"]);
        check(|_, last| last.found.extend(foreign()), &["mixed"]);
    }

    #[test]
    fn data_that_does_not_return_is_rejected() {
        check(
            |_, last| (last.found, last.is_healthy) = Default::default(),
            &["destroyed"],
        );
        check(|_, last| last.lacks_records = true, &["destroyed"]);
        check(
            |_, last| last.found.extend([(Item::Key(1), "x".into())]),
            &["destroyed", "hidden"],
        );
    }

    #[test]
    fn missing_data_is_rejected_only_under_a_healthy_verdict() {
        let without_record = |ledger: &mut Ledger| drop(ledger.looks[0].found.pop_last());
        check(|ledger, _| without_record(ledger), &["hidden"]);
        let excuses: [fn(&mut Look); 3] = [
            |look| look.is_healthy = false,
            |look| look.lacks_records = true,
            |look| look.after = 1,
        ];
        for excuse in excuses {
            let change = |ledger: &mut Ledger, _: &mut Look| {
                without_record(ledger);
                excuse(&mut ledger.looks[0]);
            };
            check(change, &[]);
        }
    }
}
