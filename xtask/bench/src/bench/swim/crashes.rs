//! Measurements of crashes: times until the first suspicion, the first declaration of death, and the knowledge of
//! all.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use rivven_swim::{
    NodeId,
    sim::{Host, Sim, Verdict},
};

use super::{
    args::Args,
    implementations::{Ours, Theirs},
    protocol::{Protocol, cluster, quantile, seconds},
};
use crate::bench::report::Report;

/// Time after which an observer counts as having missed a crash.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(40);

/// Results of many crashes: sorted times in seconds.
#[derive(Debug, Default)]
pub(super) struct Crashes {
    first_suspicion: Vec<f64>,
    first_death: Vec<f64>,
    all_know: Vec<f64>,
    /// Number of pairs of crash and observer in which the observer did not learn of the crash.
    missed: usize,
}

impl Crashes {
    /// Number of pairs of crash and observer in which the observer did not learn of the crash.
    pub(super) const fn missed(&self) -> usize {
        self.missed
    }

    /// Reports results without a reference.
    pub(super) fn add_to(&mut self, case: &str, report: &mut Report) {
        self.sort();
        let mut add = |metric, times: &[f64], permille| {
            report.add(case, metric, (quantile(times, permille), "s"), &[]);
        };
        add("1st suspicion p50", &self.first_suspicion, 500);
        add("1st dead p50", &self.first_death, 500);
        add("all know p50", &self.all_know, 500);
        add("all know max", &self.all_know, 1_000);
        report.add(case, "missed", (self.missed as f64, "pairs"), &[]);
    }

    fn sort(&mut self) {
        for times in [
            &mut self.first_suspicion,
            &mut self.first_death,
            &mut self.all_know,
        ] {
            times.sort_by(f64::total_cmp);
        }
    }
}

pub(super) fn measure(args: &Args, report: &mut Report) -> Result<()> {
    // Number of members, packet loss in thousandths, and numbers of crashes for this implementation and the
    // reference.
    let quick: &[(u32, u64, usize, usize)] = &[
        (20, 0, 20, 20),
        (20, 100, 10, 10),
        (100, 0, 20, 10),
        (1_000, 0, 2, 1),
    ];
    let thorough: &[(u32, u64, usize, usize)] = &[
        (20, 0, 200, 100),
        (20, 50, 200, 100),
        (20, 100, 200, 100),
        (100, 0, 100, 100),
        (100, 50, 100, 100),
        (100, 100, 100, 100),
        (1_000, 0, 40, 6),
        (1_000, 50, 20, 6),
        (1_000, 100, 20, 6),
    ];
    for (size, loss, ours, theirs) in if args.common.quick { quick } else { thorough } {
        let case = format!("crash, N={size}, loss {} %", loss / 10);
        let mine = crash_one_after_another::<Ours>(*size, *loss, *ours, args.seed)?;
        let reference = crash_one_after_another::<Theirs>(*size, *loss, *theirs, args.seed)?;
        let name = Theirs::NAME;
        let mut add = |metric, pick: fn(&Crashes) -> &[f64], permille| {
            let value = quantile(pick(&mine), permille);
            let base = quantile(pick(&reference), permille);
            report.add(case.as_str(), metric, (value, "s"), &[(name, base)]);
        };
        add("1st suspicion p50", |c| &c.first_suspicion, 500);
        add("1st suspicion max", |c| &c.first_suspicion, 1_000);
        add("1st dead p50", |c| &c.first_death, 500);
        add("all know p50", |c| &c.all_know, 500);
        add("all know max", |c| &c.all_know, 1_000);
        let base = reference.missed as f64;
        report.add(
            case.as_str(),
            "missed",
            (mine.missed as f64, "pairs"),
            &[(name, base)],
        );
        // Minimum requirements: no observer misses a crash, and all know of it in two thirds of the reference's time.
        ensure!(
            mine.missed == 0,
            "{case}: {} observers missed a crash",
            mine.missed
        );
        let ours = quantile(&mine.all_know, 500);
        let theirs = quantile(&reference.all_know, 500);
        ensure!(
            ours * 1.5 <= theirs,
            "{case}: {ours} s is too slow beside {theirs} s"
        );
    }
    Ok(())
}

/// Crashes and restarts members of a cluster, one after the other.
pub(super) fn crash_one_after_another<C: Protocol>(
    size: u32,
    loss: u64,
    crashes: usize,
    seed: u64,
) -> Result<Crashes> {
    let mut sim = cluster::<C>(size, seed)?;
    sim.loss = loss;
    let mut result = Crashes::default();
    for round in 0..u32::try_from(crashes)? {
        // Every member except the first, which new members contact.
        let host = 2 + round.wrapping_mul(0x9e37_79b1) % (size - 1);
        crash(&mut sim, host, &mut result);
        let start = u16::try_from(round + 1).unwrap_or(u16::MAX);
        let now = sim.now();
        let newcomer = C::create(host, start, size, now, seed.wrapping_add(round.into()) << 8)?;
        sim.start(host, newcomer);
        sim.tell(host, |member, now| member.join(now, 1));
        // The pause is not a multiple of the protocol period, so that crashes occur at all phases of it.
        sim.run(Duration::from_millis(6_370));
        sim.news.clear();
    }
    result.sort();
    Ok(result)
}

/// Crashes `host`, and waits until all members know of it or [`DETECTION_TIMEOUT`] has passed.
pub(super) fn crash<C: Protocol>(sim: &mut Sim<C>, host: Host, result: &mut Crashes) {
    let crashed_at = sim.now();
    let subject = NodeId::from(host);
    sim.news.clear();
    sim.crash(host);
    let mut unaware: BTreeSet<Host> = sim.up().collect();
    let mut read = 0;
    let mut last = crashed_at;
    let mut suspected = None;
    let mut died = None;
    sim.run_until(Duration::from_millis(50), DETECTION_TIMEOUT, |sim| {
        for news in sim.news.iter().skip(read).filter(|news| news.subject == subject) {
            match news.verdict {
                Verdict::Doubted => {
                    suspected.get_or_insert(news.at);
                }
                Verdict::Dead => {
                    died.get_or_insert(news.at);
                    if unaware.remove(&news.observer) {
                        last = news.at;
                    }
                }
                _ => {}
            }
        }
        read = sim.news.len();
        unaware.is_empty()
    });
    result.missed += unaware.len();
    result
        .first_suspicion
        .extend(suspected.map(|at| seconds(at, crashed_at)));
    result.first_death.extend(died.map(|at| seconds(at, crashed_at)));
    if unaware.is_empty() {
        result.all_know.push(seconds(last, crashed_at));
    }
}
