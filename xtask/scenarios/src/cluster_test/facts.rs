//! Measurements of a scenario, for its report.

use std::{collections::BTreeMap, fmt, time::Duration};

/// Measurements of a scenario, in the order in which they were recorded.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    order: Vec<&'static str>,
    values: BTreeMap<&'static str, Fact>,
}

#[derive(Clone, Debug)]
enum Fact {
    Count(usize),
    Times(Vec<Duration>),
}

impl Facts {
    pub(super) fn count(&mut self, name: &'static str, value: usize) {
        self.set(name, Fact::Count(value));
    }

    /// Records a count, and fails if it is below `least`.
    pub(super) fn floor(&mut self, name: &'static str, seen: usize, least: usize) -> anyhow::Result<()> {
        self.count(name, seen);
        anyhow::ensure!(
            seen >= least,
            "only {seen} {name}, at least {least} are needed to show anything"
        );
        Ok(())
    }

    /// Records a duration.
    pub(super) fn time(&mut self, name: &'static str, value: Duration) {
        match self.values.get_mut(name) {
            Some(Fact::Times(times)) => times.push(value),
            Some(Fact::Count(_)) | None => self.set(name, Fact::Times(vec![value])),
        }
    }

    /// Adds the counts and the durations of `other` to those with the same names.
    pub(super) fn merge(&mut self, mut other: Self) {
        for name in other.order {
            match (self.values.get_mut(name), other.values.remove(name)) {
                (Some(Fact::Count(sum)), Some(Fact::Count(count))) => *sum += count,
                (Some(Fact::Times(all)), Some(Fact::Times(times))) => all.extend(times),
                (_, Some(fact)) => self.set(name, fact),
                (_, None) => {}
            }
        }
    }

    fn set(&mut self, name: &'static str, fact: Fact) {
        if self.values.insert(name, fact).is_none() {
            self.order.push(name);
        }
    }

    pub(super) fn to_text(&self) -> String {
        let facts: Vec<String> = self.rows().map(|(name, fact)| format!("{name} {fact}")).collect();
        facts.join(", ")
    }

    /// Name and text of each measurement.
    pub(super) fn rows(&self) -> impl Iterator<Item = (&'static str, String)> {
        let names = self.order.iter();
        names.filter_map(|name| Some((*name, self.values.get(name)?.to_string())))
    }

    pub(super) fn to_json(&self) -> serde_json::Value {
        let value = |fact: &Fact| match fact {
            Fact::Count(count) => serde_json::json!(count),
            Fact::Times(times) => times.iter().map(|time| time.as_secs_f64() * 1000.0).collect(),
        };
        self.values
            .iter()
            .map(|(name, fact)| ((*name).to_owned(), value(fact)))
            .collect()
    }
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::Times(times) => {
                let mut sorted = times.clone();
                sorted.sort_unstable();
                let ms = |time: Option<&Duration>| time.map_or(0, Duration::as_millis);
                let median = ms(sorted.get(sorted.len() / 2));
                match sorted.len() {
                    1 => write!(f, "{median} ms"),
                    _ => write!(f, "median {median} ms, worst {} ms", ms(sorted.last())),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_read_in_the_order_they_were_seen() {
        let mut facts = Facts::default();
        facts.count("kills", 3);
        for ms in [300, 100, 200] {
            facts.time("next write", Duration::from_millis(ms));
        }
        facts.count("kills", 4);
        assert_eq!(facts.to_text(), "kills 4, next write median 200 ms, worst 300 ms");
        assert_eq!(facts.to_json()["next write"][0], 300.0);
    }

    #[test]
    fn merged_facts_have_the_sums_and_all_durations() {
        let mut all = Facts::default();
        for (kills, ms) in [(3, 100), (4, 300)] {
            let mut phase = Facts::default();
            phase.count("kills", kills);
            phase.time("next write", Duration::from_millis(ms));
            all.merge(phase);
        }
        assert_eq!(
            all.to_json(),
            serde_json::json!({ "kills": 7, "next write": [100.0, 300.0] })
        );
    }

    #[test]
    fn a_run_that_injected_too_little_is_refused() {
        let mut facts = Facts::default();
        assert!(facts.floor("kills", 3, 3).is_ok());
        assert!(facts.floor("kills", 2, 3).is_err());
        assert_eq!(
            facts.to_text(),
            "kills 2",
            "the counted events are reported anyway"
        );
    }
}
