//! Checks that the cluster's health verdict matches the service that a client gets. Compares the two every second,
//! while a bulk writer loads the cluster.

use std::time::Duration;

use futures_util::future::join_all;
use rivven_cluster::{ClusterHealth, HealthState};
use tokio::time::{Instant, sleep};

use super::{
    Rounds,
    judge::{HEALTHY_WRITE_TIME, NAMING_TIME, Situation, Target},
    writes::BULK_BYTES,
};
use crate::machine::Machine;

/// Number of comparisons in a round, one each second.
const SAMPLES: u32 = 20;

/// Time within which a write counts as prompt.
const PROMPT_TIME: Duration = Duration::from_secs(1);

/// How quickly writes were acknowledged, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Service {
    Prompt,
    Slow,
    Late,
}

/// Observations of one second: the cluster's health verdict at the start of the second, and how quickly the slowest
/// write that began in the second was acknowledged.
type Sample = (ClusterHealth, Service);

/// Runs `writes`, and rates how quickly they complete. `writes` must return `true` if they were acknowledged.
async fn service(writes: impl Future<Output = bool>) -> Service {
    let begun = Instant::now();
    match (writes.await, begun.elapsed()) {
        (true, took) if took <= PROMPT_TIME => Service::Prompt,
        (true, took) if took <= HEALTHY_WRITE_TIME => Service::Slow,
        _ => Service::Late,
    }
}

impl Rounds {
    /// Writes `bytes_per_second` through the healthy nodes. Every second, asks the next of these nodes for its health
    /// verdict, and checks the verdict against the latency of the writes.
    pub(super) async fn compare_under_load(&self, situation: &Situation, bytes_per_second: u32) {
        let mut machines = self.world.machines();
        machines.retain(|machine| situation.is_healthy(machine.id()));
        let nodes: Vec<_> = machines.iter().filter_map(Machine::cluster).collect();
        let writes = (0..SAMPLES * bytes_per_second.div_ceil(BULK_BYTES)).zip(nodes.iter().cycle());
        let writes = writes.map(async |(number, node)| {
            let at = Duration::from_secs(1) * number * BULK_BYTES / bytes_per_second;
            sleep(at).await;
            (at, service(self.writer.bulk(node)).await)
        });
        let samples = (0..SAMPLES)
            .zip(nodes.iter().cycle())
            .map(async |(second, node)| {
                sleep(Duration::from_secs(second.into())).await;
                let targets = Target::all(&self.assignments());
                let writes = async { self.writer.late(&targets, HEALTHY_WRITE_TIME).await.is_empty() };
                let sample = tokio::join!(node.health(), service(writes));
                self.record(&sample.0);
                sample
            });
        let (writes, mut samples) = tokio::join!(join_all(writes), join_all(samples));
        for (second, (_, worst)) in (0..).zip(&mut samples) {
            let bulk = writes.iter().filter(|(at, _)| at.as_secs() == second);
            *worst = bulk.fold(*worst, |worst, (_, service)| worst.max(*service));
        }
        for (verdict, service) in steady(&samples) {
            self.world.trace().count("verdict-checks");
            let got = match (verdict.state, service) {
                (HealthState::Healthy, Service::Late) => "writes have been late",
                (HealthState::Unhealthy, Service::Prompt) => "everything has been served",
                _ => continue,
            };
            let ClusterHealth { asked, summary, .. } = verdict;
            self.world.violation(format_args!(
                "truth: node {asked} says `{summary}`, but {got} for {NAMING_TIME:?} under load; {situation}"
            ));
        }
    }
}

/// Selects the health verdicts that were given while the write latency was steady. Steady means that, during the
/// [`NAMING_TIME`] before the verdict, writes were late either in every second or in none.
///
/// Returns each such verdict with the worst latency rating of that period.
fn steady(samples: &[Sample]) -> impl Iterator<Item = (&ClusterHealth, Service)> {
    let windows = samples.windows(usize::try_from(NAMING_TIME.as_secs()).unwrap_or(0) + 1);
    windows.filter_map(|window| {
        let services = || window.iter().map(|(_, service)| *service);
        let (best, worst) = services().min().zip(services().max())?;
        ((best == Service::Late) == (worst == Service::Late)).then_some((&window.last()?.0, worst))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_is_judged_after_five_equal_seconds() {
        let sample = |served: char| {
            (
                ClusterHealth::default(),
                if served == 'y' {
                    Service::Prompt
                } else {
                    Service::Late
                },
            )
        };
        let samples: Vec<Sample> = "yyyyyyynnnnnnyyyyy".chars().map(sample).collect();
        let judged: Vec<Service> = steady(&samples).map(|sample| sample.1).collect();
        assert_eq!(judged, [Service::Prompt, Service::Prompt, Service::Late]);
    }
}
