//! Figures of one event, and their summary over all events of a row.

use std::{collections::BTreeMap, time::Duration};

use super::messages::{Journal, Loss};
use crate::bench::{load::median, scale::trial::Figures};

/// Change of the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    /// Time of the kill, or of the start of the planned restart.
    pub(super) began: Duration,
    /// Time from which the old leader answers no write itself.
    pub(super) left: Duration,
}

/// Time that `per_mille` of the writes did not exceed, with all their attempts, in milliseconds.
pub(super) fn latency_ms(journal: &Journal, per_mille: usize) -> f64 {
    let times = journal.writes.iter().map(|write| write.ended - write.began);
    let mut times: Vec<_> = times.collect();
    times.sort_unstable();
    let index = (times.len() * per_mille / 1_000).min(times.len().saturating_sub(1));
    times.get(index).copied().map_or(f64::NAN, milliseconds)
}

/// Time from the start of `change` until each client has completed a write that it sent after the leader left.
pub(super) fn all_written_ms(journal: &Journal, change: Change) -> f64 {
    let mut first_of_client = BTreeMap::new();
    for write in journal.writes.iter().filter(|write| write.sent >= change.left) {
        first_of_client.entry(write.client).or_insert(write.ended);
    }
    let last = first_of_client.into_values().max();
    last.map_or(f64::NAN, |last| milliseconds(last - change.began))
}

pub(super) fn errors(journal: &Journal) -> f64 {
    let each = journal.writes.iter().map(|write| write.errors);
    each.sum::<u32>().into()
}

pub(super) fn losses(journal: &Journal, kind: Loss) -> f64 {
    journal.losses.iter().filter(|loss| **loss == kind).count() as f64
}

pub(super) fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Way to combine the figures that all events have for a metric.
#[derive(Clone, Copy, Debug)]
pub(in crate::bench::scale) enum Summary {
    Median,
    Worst,
    /// Only for counts.
    Sum,
}

impl Summary {
    /// All summaries, each with the end of its case's name.
    pub(in crate::bench::scale) const ALL: [(Self, &'static str); 3] = [
        (Self::Median, ""),
        (Self::Worst, ", worst"),
        (Self::Sum, ", all events"),
    ];

    /// One figure for each metric of `events`. A metric that was measured once has only a median.
    pub(in crate::bench::scale) fn of(self, events: &Figures) -> Figures {
        let mut summary = Figures::new();
        for &(metric, (_, unit)) in events {
            if summary.iter().any(|(done, _)| *done == metric) {
                continue;
            }
            let same = events.iter().filter(|(other, _)| *other == metric);
            let values: Vec<f64> = same.map(|(_, (value, _))| *value).collect();
            let value = match self {
                Self::Median => median(values),
                Self::Worst if values.len() > 1 => values.into_iter().fold(0.0, f64::max),
                Self::Sum if values.len() > 1 && unit.is_empty() => values.into_iter().sum(),
                Self::Worst | Self::Sum => continue,
            };
            summary.push((metric, (value, unit)));
        }
        summary
    }
}

#[cfg(test)]
mod tests {
    use super::{super::messages::Written, *};

    #[test]
    fn a_write_to_the_old_leader_does_not_count_as_written() {
        let ms = Duration::from_millis;
        let writes = [(0, 90, 110), (1, 120, 300), (0, 400, 600), (1, 1_120, 1_121)];
        let writes = writes.map(|(client, sent, ended)| Written {
            client,
            began: ms(sent),
            sent: ms(sent),
            ended: ms(ended),
            errors: 0,
        });
        let journal = Journal {
            writes: writes.to_vec(),
            ..Journal::default()
        };
        let change = Change {
            began: ms(100),
            left: ms(100),
        };
        assert_eq!(all_written_ms(&journal, change), 500.0);
        assert_eq!(latency_ms(&journal, 1_000), 200.0);
    }

    #[test]
    fn a_loss_in_one_event_shows_in_the_worst_and_in_the_sum() {
        let event = |time, lost| vec![("longest", (time, "ms")), ("lost", (lost, ""))];
        let once = vec![("cpu", (4.0, "ms/s"))];
        let events = [once.clone(), event(9.0, 0.0), event(1.0, 7.0), event(2.0, 1.0)].concat();
        assert_eq!(Summary::Median.of(&events), [once, event(2.0, 1.0)].concat());
        assert_eq!(Summary::Worst.of(&events), event(9.0, 7.0));
        assert_eq!(Summary::Sum.of(&events), [("lost", (8.0, ""))]);
    }
}
