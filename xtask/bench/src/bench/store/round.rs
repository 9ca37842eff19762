//! Measurements of the log benchmark, and their report.

use std::time::Duration;

use xtask_support::usage;

use crate::bench::report::Report;

/// Results of one round of the log or of a reference.
#[derive(Clone, Debug, Default)]
pub(super) struct Round {
    pub(super) entries: u64,
    pub(super) elapsed: Duration,
    pub(super) latencies: Vec<Duration>,
    pub(super) bytes: u64,
    /// CPU time of all threads, if the system reports it. On a busy machine it is more reliable than wall-clock time.
    pub(super) cpu_ns: u64,
}

/// Measurement of the CPU time and the written bytes of this process, which starts when the value is created.
pub(super) struct Meter {
    cpu_ns: u64,
    bytes: u64,
}

impl Meter {
    pub(super) fn start() -> Self {
        Self {
            cpu_ns: usage::cpu_ns().unwrap_or_default(),
            bytes: usage::written_bytes().unwrap_or_default(),
        }
    }

    /// Adds the results to `round`.
    pub(super) fn finish(&self, round: &mut Round) {
        let now = Self::start();
        round.cpu_ns = now.cpu_ns.saturating_sub(self.cpu_ns);
        round.bytes = now.bytes.saturating_sub(self.bytes);
    }
}

/// Rounds of the log and of its two references, in order.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    pub(super) ours: Vec<Round>,
    pub(super) redb: Vec<Round>,
    pub(super) file: Vec<Round>,
}

impl Rounds {
    /// Reports all results of a case, compared with both references.
    pub(super) fn report(&self, case: &str, report: &mut Report) {
        let mut add = |metric, unit, of: &dyn Fn(&[Round]) -> f64| {
            let references = [("redb", of(&self.redb)), ("file", of(&self.file))];
            report.add(case, metric, (of(&self.ours), unit), &references);
        };
        add("entries", "1/s", &rate);
        add("p50", "us", &|rounds| percentile_us(rounds, 50));
        add("p99", "us", &|rounds| percentile_us(rounds, 99));
        add("bytes/entry", "B", &|rounds| {
            per_entry(rounds, |round| round.bytes)
        });
        add("cpu/entry", "ns", &|rounds| {
            per_entry(rounds, |round| round.cpu_ns)
        });
    }
}

/// Median of the rates of all rounds.
fn rate(rounds: &[Round]) -> f64 {
    let rates = rounds
        .iter()
        .map(|round| round.entries as f64 / round.elapsed.as_secs_f64());
    let mut rates: Vec<f64> = rates.collect();
    rates.sort_by(f64::total_cmp);
    rates.get(rates.len() / 2).copied().unwrap_or(f64::NAN)
}

fn percentile_us(rounds: &[Round], percent: usize) -> f64 {
    let latencies = rounds.iter().flat_map(|round| round.latencies.iter().copied());
    let mut all: Vec<Duration> = latencies.collect();
    all.sort_unstable();
    let at = all.len().saturating_mul(percent) / 100;
    all.get(at.min(all.len().saturating_sub(1)))
        .map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e6)
}

fn per_entry(rounds: &[Round], of: fn(&Round) -> u64) -> f64 {
    let entries: u64 = rounds.iter().map(|round| round.entries).sum();
    rounds.iter().map(of).sum::<u64>() as f64 / entries as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_medians_and_ratios_per_entry() {
        let round = |millis, cpu_ns| Round {
            entries: 10,
            elapsed: Duration::from_millis(millis),
            latencies: (1..=100).map(Duration::from_micros).collect(),
            bytes: 1000,
            cpu_ns,
        };
        let rounds = [round(10, 1), round(1000, 2), round(20, 3)];
        assert!((rate(&rounds) - 500.0).abs() < 1e-9);
        assert!((percentile_us(&rounds, 50) - 51.0).abs() < 1e-9);
        assert!((percentile_us(&rounds, 99) - 100.0).abs() < 1e-9);
        assert!((per_entry(&rounds, |round| round.cpu_ns) - 0.2).abs() < 1e-9);
        assert!((per_entry(&rounds, |round| round.bytes) - 100.0).abs() < 1e-9);
    }
}
