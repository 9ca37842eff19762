//! Rows of puts. All systems run throughout, are warmed first, and take turns.

mod session;
mod shape;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::sleep;

use self::session::Sessions;
use super::{
    nodes::{FOUNDERS, Nodes},
    servers::Servers,
    trial::{Figures, Setup, Trial, report_beside},
};
use crate::bench::{
    load::{self, LoadResults, WARM_UP},
    peers::{installed::Installed, reference::System},
    report::Report,
};

pub(super) use self::shape::{Pace, Shape};

/// Gain over the best rate so far from which a system counts as still warming up.
const GAIN: f64 = 1.03;

/// Number of loads in a row without such a gain after which it is warm, and the most loads of a warm-up.
const STEADY_LOADS: u32 = 4;
const MAX_WARM_LOADS: u32 = 40;

/// Longest duration of such a load, so that long measurements do not multiply the time of the warm-up.
const MAX_WARM_LOAD_TIME: Duration = Duration::from_secs(2);

/// Fewest loads of ZooKeeper's warm-up, about a minute. Its rate can rest for a while as Java compiles.
const MIN_JAVA_LOADS: u32 = 24;

/// Multiple of a system's own peak rate that an overload offers.
const OVERLOAD: f64 = 3.0;

/// Running system.
struct Entrant {
    name: &'static str,
    /// `None` for a build of the nodes.
    system: Option<System>,
    servers: Servers,
}

/// Systems that get the same loads, the nodes first.
pub(super) struct Comparison(Vec<Entrant>);

impl Comparison {
    /// Starts and warms the nodes, another build of them if there is one, and the `peers`.
    pub(super) async fn start(setup: &Setup, peers: &[Installed]) -> Result<Self> {
        let mut entrants = Vec::new();
        let builds = [
            ("ours", Some(&setup.binary)),
            ("other build", setup.beside.as_ref()),
        ];
        for (name, binary) in builds {
            let Some(binary) = binary else { continue };
            let servers = Servers::Nodes(Box::new(Nodes::start(binary, setup.carrier, FOUNDERS).await?));
            let system = None;
            entrants.push(Entrant {
                name,
                system,
                servers,
            });
        }
        for peer in peers {
            let name = peer.name();
            let servers = match Servers::start(&Trial::new(setup, Some(peer), 0), FOUNDERS).await {
                // An old installed version may lack a setting.
                Err(error) if peer.has_tls => {
                    println!("{name}: not measured: {error:#}");
                    continue;
                }
                started => started?,
            };
            let system = Some(peer.system);
            entrants.push(Entrant {
                name,
                system,
                servers,
            });
        }
        for entrant in &entrants {
            entrant.warm(setup).await.context(entrant.name)?;
        }
        for (name, is_merged) in [("openraft", false), ("openraft, merged", true)] {
            let Some(program) = &setup.openraft else { break };
            entrants.push(Entrant {
                name,
                system: Some(System::Floor),
                servers: Servers::bare_openraft(program, is_merged).await?,
            });
        }
        Ok(Self(entrants))
    }

    /// Measures `shape` on each system in turn, for several rounds, and reports the medians.
    ///
    /// # Errors
    /// A measurement of the nodes has failed. That of another system is only reported.
    pub(super) async fn measure(
        &self,
        setup: &Setup,
        shape: Shape,
        case: &str,
        report: &mut Report,
    ) -> Result<()> {
        let entrants = self.0.iter().filter(|entrant| shape.applies_to(entrant.system));
        let mut rounds: Vec<(&Entrant, Result<Vec<Figures>>)> =
            entrants.map(|entrant| (entrant, Ok(Vec::new()))).collect();
        for _ in 0..setup.rounds {
            for (entrant, results) in &mut rounds {
                let Ok(figures) = results else { continue };
                match entrant.round(setup, shape).await {
                    Ok(round) => figures.push(round),
                    Err(error) => *results = Err(error),
                }
            }
        }
        let mut rounds = rounds.into_iter();
        let ours = rounds.next().context("the nodes do not run")?.1?;
        let mut beside = Vec::new();
        for (entrant, results) in rounds {
            match results {
                Ok(theirs) => beside.push((entrant.name, medians(&theirs))),
                Err(error) => report.add_failure(format!("{case}, {}", entrant.name), &error),
            }
        }
        report_beside(report, case, &medians(&ours), &beside);
        Ok(())
    }
}

impl Entrant {
    /// Writes every key, and goes on until the rate has stopped rising.
    async fn warm(&self, setup: &Setup) -> Result<()> {
        let sessions = Sessions::open(&self.servers, Shape::WARM_UP, setup.connections).await?;
        sessions.write_all_keys().await?;
        let load = setup.load.min(MAX_WARM_LOAD_TIME);
        let mut best = 0.0;
        let mut steady = 0;
        let mut loads = 0;
        let min_loads = match self.system {
            Some(System::ZooKeeper) => MIN_JAVA_LOADS,
            Some(System::Etcd | System::Floor) | None => 0,
        };
        while setup.rounds > 1 && (steady < STEADY_LOADS || loads < min_loads) && loads < MAX_WARM_LOADS {
            let rate = closed_loop(&sessions, Shape::WARM_UP, load).await?.per_second();
            (best, steady) = if rate > best * GAIN {
                (rate, 0)
            } else {
                (best, steady + 1)
            };
            loads += 1;
        }
        let seconds = ((load + load / WARM_UP) * loads).as_secs();
        println!(
            "{}: {}, warmed for {seconds} s",
            self.name,
            self.servers.version().await?
        );
        Ok(())
    }

    /// One measurement, over new connections.
    async fn round(&self, setup: &Setup, shape: Shape) -> Result<Figures> {
        let mut trial = Trial::new(setup, None, shape.clients);
        let pids = self.servers.pids();
        let leader = self.servers.leader().await?;
        let sessions = Sessions::open(&self.servers, shape, setup.connections).await?;
        let request = || sessions.puts(None);
        let peak = || closed_loop(&sessions, shape, setup.load);
        match shape.pace {
            Pace::OneEach => {
                let (results, cost) = trial.cost(&pids, peak()).await?;
                add_results(&mut trial, &results);
                trial.add_each(cost, results.requests());
                trial.add_memory(&pids);
            }
            Pace::PerSecond(rate) => {
                let (results, failed) = load::at_rate(rate.into(), setup.load, request()).await;
                ensure!(failed == 0, "{failed} requests have failed");
                add_results(&mut trial, &results);
            }
            Pace::Overload => {
                let peak = peak().await?.per_second();
                let (results, _) = load::at_rate(peak * OVERLOAD, setup.load * 2, request()).await;
                add_results(&mut trial, &results);
                trial.add("served", results.per_second() / peak, "x peak");
                trial.add_memory(&pids);
            }
        }
        drop(sessions);
        // The next system must not share the processors with the work that this one has left.
        sleep(setup.load / WARM_UP).await;
        ensure!(self.servers.leader().await? == leader, "the leader has changed");
        Ok(trial.finish())
    }
}

async fn closed_loop(sessions: &Sessions, shape: Shape, duration: Duration) -> Result<LoadResults> {
    let clients = (0..shape.clients).map(|client| sessions.puts(Some(client)));
    load::run_each(clients.collect(), duration).await
}

fn add_results(trial: &mut Trial<'_>, results: &LoadResults) {
    trial.add("rate", results.per_second(), "1/s");
    trial.add("p50", results.percentile_us(50), "us");
    trial.add("p99", results.percentile_us(99), "us");
}

/// Median of each metric of the first round; the lower one of two. The rate of the worst round follows.
fn medians(rounds: &[Figures]) -> Figures {
    let median = |&(metric, (first, unit)): &(&'static str, (f64, &'static str))| {
        let same = rounds.iter().flatten().filter(|(other, _)| *other == metric);
        let mut values: Vec<f64> = same.map(|(_, (value, _))| *value).collect();
        values.sort_by(f64::total_cmp);
        let middle = values.get((values.len() - 1) / 2);
        (metric, (middle.copied().unwrap_or(first), unit))
    };
    let rates = rounds.iter().flatten().filter(|(metric, _)| *metric == "rate");
    let worst = rates
        .map(|(_, (rate, _))| *rate)
        .reduce(f64::min)
        .map(|rate| ("worst rate", (rate, "1/s")));
    rounds.iter().take(1).flatten().map(median).chain(worst).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_metric_has_a_median_of_its_own() {
        let round = |rate, p99| vec![("rate", (rate, "1/s")), ("p99", (p99, "us"))];
        let rounds = [round(9.0, 5.0), round(1.0, 7.0), round(2.0, 90.0)];
        assert_eq!(
            medians(&rounds),
            [round(2.0, 7.0), vec![("worst rate", (1.0, "1/s"))]].concat()
        );
    }
}
