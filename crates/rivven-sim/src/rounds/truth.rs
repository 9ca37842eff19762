//! Compares the verdict with what a client gets, every second, while a bulk writer loads the cluster.

use std::time::Duration;

use futures_util::future::join_all;
use rivven_cluster::{ClusterHealth, HealthState};
use tokio::time::sleep;

use super::{
    Rounds,
    judge::{HEALTHY_WRITE_TIME, NAMING_TIME, Situation, Target},
    writes::BULK_BYTES,
};
use crate::machine::Machine;

/// Number of comparisons in a round, one each second.
const SAMPLES: u32 = 20;

/// Verdict at one moment, and whether the writes that began then were acknowledged in time.
type Sample = (ClusterHealth, bool);

impl Rounds {
    /// Writes `bytes_per_second` through the healthy nodes, and checks the verdict of each of them in turn.
    pub(super) async fn compare_under_load(&self, situation: &Situation, bytes_per_second: u32) {
        let mut machines = self.world.machines();
        machines.retain(|machine| situation.is_healthy(machine.id()));
        let nodes: Vec<_> = machines.iter().filter_map(Machine::cluster).collect();
        let writes = (0..SAMPLES * bytes_per_second.div_ceil(BULK_BYTES)).zip(nodes.iter().cycle());
        let writes = writes.map(async |(number, node)| {
            sleep(Duration::from_secs(1) * number * BULK_BYTES / bytes_per_second).await;
            self.writer.bulk(node).await;
        });
        let samples = (0..SAMPLES)
            .zip(nodes.iter().cycle())
            .map(async |(second, node)| {
                sleep(Duration::from_secs(second.into())).await;
                let targets = Target::all(&self.assignments());
                let (verdict, late) =
                    tokio::join!(node.health(), self.writer.late(&targets, HEALTHY_WRITE_TIME));
                self.record(&verdict);
                (verdict, late.is_empty())
            });
        let (_, samples) = tokio::join!(join_all(writes), join_all(samples));
        for (verdict, is_served) in steady(&samples) {
            self.world.trace().count("verdict-checks");
            let got = match (verdict.state, is_served) {
                (HealthState::Healthy, false) => "writes have been late",
                (HealthState::Unhealthy, true) => "everything has been served",
                _ => continue,
            };
            let ClusterHealth { asked, summary, .. } = verdict;
            self.world.violation(format_args!(
                "truth: node {asked} says `{summary}`, but {got} for {NAMING_TIME:?} under load; {situation}"
            ));
        }
    }
}

/// Samples before which the client has got the same for [`NAMING_TIME`].
fn steady(samples: &[Sample]) -> impl Iterator<Item = &Sample> {
    let windows = samples.windows(usize::try_from(NAMING_TIME.as_secs()).unwrap_or(0) + 1);
    windows.filter_map(|window| {
        let (last, before) = window.split_last()?;
        before.iter().all(|sample| sample.1 == last.1).then_some(last)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_is_judged_after_five_equal_seconds() {
        let sample = |served: char| (ClusterHealth::default(), served == 'y');
        let samples: Vec<Sample> = "yyyyyyynnnnnnyyyyy".chars().map(sample).collect();
        let judged: Vec<bool> = steady(&samples).map(|sample| sample.1).collect();
        assert_eq!(judged, [true, true, false]);
    }
}
