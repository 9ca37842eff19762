//! [`Trouble::rounds`]: leaves faults of a minority in place, and checks progress and truth meanwhile.

mod judge;
mod truth;
mod writes;

use std::{fmt::Display, time::Duration};

use futures_util::future::join_all;
use rivven_cluster::{
    Client, ClusterHealth, HealthState,
    topics::{PartitionMap, Topic},
};
use tokio::time::{Instant, sleep};

use self::{
    judge::{HEALTHY_WRITE_TIME, NAMING_TIME, PROGRESS_TIME, Situation, Target},
    writes::Writer,
};
use crate::{
    Fault, Trouble, World,
    faults::{Sickness, check_floor, pass},
    machine::Machine,
    rng::Chance,
    world::READY_TIME,
};

/// First stream of the random numbers of rounds.
const ROUNDS: u64 = 2 << 32;

/// Name of the count of kills that have tested a verdict. A cluster that never claims to survive one has none.
const TOLERANCE_CHECKS: &str = "tolerance-checks";

/// Maximum number of faults in a round.
const MAX_FAULTS: u64 = 3;

impl Trouble {
    /// Makes a minority of the machines sick `count` times, and checks the cluster while the faults are in place.
    ///
    /// `write` is the program's write to a partition of a topic, and succeeds if it was acknowledged. It is called
    /// again until it does. Create the topics first.
    ///
    /// A round draws up to three faults. Those of the whole cluster, such as [`Fault::Outage`], pass first. The others
    /// stay, and spare a majority and the links within it. The run fails unless:
    ///
    /// | Property | Check |
    /// |---|---|
    /// | progress | within 15 s a key is written, and so is each partition that had a healthy in-sync replica and has `min-in-sync-replicas` healthy ones; [`Fault::LargeValue`] has another 15 s |
    /// | named | after 5 s, [`health`](rivven_cluster::Cluster::health) on each healthy node names every node that is down, paused, is cut from a healthy node or has a hung disk, with that cause, and blames no healthy disk |
    /// | `HEALTHY` | if any node says so, a key and every partition are written within 3 s |
    /// | [under load](crate::Faults::under_load) | no node says `HEALTHY` after 5 s in which writes were late, or `UNHEALTHY` after 5 s in which none was |
    /// | survives a failure | if a node says so, a random node is killed; within 15 s a key and every partition are written |
    /// | recovery | within 60 s after the faults end, the cluster is `HEALTHY` |
    ///
    /// Returns after the first round with a violation.
    pub async fn rounds<E, F, Fut>(self, count: u64, write: F)
    where
        E: Display,
        F: Fn(Client, Topic, u32) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
    {
        let Self { world, faults } = self;
        let mut rounds = Rounds {
            writer: Writer::new(&world, world.client().await, write),
            chance: world.chance(ROUNDS),
            kinds: faults.kinds,
            load: faults.load,
            caused: 0,
            world,
        };
        let kinds = rounds.kinds.iter().map(|kind| format!("{kind:?}"));
        for name in kinds.chain([TOLERANCE_CHECKS.to_owned()]) {
            rounds.world.trace().list(name);
        }
        rounds.recover().await;
        for _ in 0..count {
            if rounds.has_failed() {
                return;
            }
            rounds.play().await;
        }
        check_floor(&rounds.world, rounds.caused, faults.floor.unwrap_or(count));
    }
}

struct Rounds {
    world: World,
    kinds: Vec<Fault>,
    load: Option<u32>,
    writer: Writer,
    chance: Chance,
    /// Number of faults that took place.
    caused: u64,
}

impl Rounds {
    async fn play(&mut self) {
        let trace = self.world.trace();
        trace.count("rounds");
        let number = trace.counts().get("rounds").copied().unwrap_or_default();
        trace.event(format_args!("round {number}"));
        // A stream of its own, so that a seed keeps its faults when the nodes behave differently in earlier rounds.
        self.chance = self.world.chance(ROUNDS + number);
        let count = 1 + self.chance.below(MAX_FAULTS);
        let mut drawn: Vec<Fault> = (0..count)
            .filter_map(|_| self.chance.pick(&self.kinds).copied())
            .collect();
        // A restart would end a pause or a power cut of the same machine.
        drawn.sort_by_key(|fault| !matches!(fault, Fault::DamagedFile | Fault::OtherProfile));
        let victims = self.victims();
        self.pass(&drawn).await;
        let assignments = self.assignments();
        let sicknesses = self.sicken(&drawn, &victims).await;
        if let Some(load) = self.load {
            let situation = Situation::of(&self.world.machines(), &sicknesses);
            self.compare_under_load(&situation, load).await;
        }
        let situation = self.check_service(&sicknesses, &assignments).await;
        if drawn.contains(&Fault::LargeValue) {
            self.caused += 1;
            self.world.trace().count("LargeValue");
            let late = self.writer.late(&[Target::LargeValue], PROGRESS_TIME).await;
            self.report(judge::progress(&situation, &late));
        }
        self.check_tolerance(&situation).await;
        for sickness in sicknesses {
            sickness.end(&self.world).await;
        }
        self.recover().await;
    }

    fn has_failed(&self) -> bool {
        !self.world.trace().violations().is_empty()
    }

    /// Random minority of the voters. In every second case it includes the Raft leader.
    fn victims(&mut self) -> Vec<Machine> {
        let mut machines = self.world.machines();
        let status = machines
            .iter()
            .find_map(Machine::cluster)
            .map(|cluster| cluster.status());
        let (voters, leader) = status.map_or((0, None), |status| (status.voters.len(), status.controller));
        self.chance.shuffle(&mut machines);
        let leader_first = self.chance.percent(50);
        machines.sort_by_key(|machine| (Some(machine.id()) == leader) != leader_first);
        machines.truncate(voters.saturating_sub(1) / 2);
        machines
    }

    /// Causes the faults that cannot last, one after the other.
    async fn pass(&mut self, faults: &[Fault]) {
        for fault in faults
            .iter()
            .filter(|fault| !fault.can_last() && **fault != Fault::LargeValue)
        {
            let machines = self.world.machines();
            let Some(machine) = self.chance.pick(&machines) else {
                return;
            };
            let time = self.chance.millis(500, 6_000);
            pass(&self.world, *fault, machine, time, &mut self.chance).await;
            self.caused += 1;
            sleep(self.chance.millis(500, 3_000)).await;
        }
    }

    /// Causes the faults that last.
    async fn sicken(&mut self, faults: &[Fault], victims: &[Machine]) -> Vec<Sickness> {
        let mut sicknesses = Vec::new();
        for fault in faults.iter().filter(|fault| fault.can_last()) {
            let Some(victim) = self.chance.pick(victims) else {
                break;
            };
            if !sicknesses.is_empty() {
                sleep(self.chance.millis(0, 2_000)).await;
            }
            sicknesses.extend(Sickness::begin(&self.world, *fault, victim, &mut self.chance).await);
        }
        self.caused += sicknesses.len() as u64;
        sicknesses
    }

    /// Checks progress and the verdicts. `assignments` are those from before the faults.
    async fn check_service(&self, sicknesses: &[Sickness], assignments: &PartitionMap) -> Situation {
        let begun = Instant::now();
        // Leases from before the faults expire meanwhile, so later writes prove progress.
        sleep(NAMING_TIME).await;
        let situation = Situation::of(&self.world.machines(), sicknesses);
        let verdicts = self.verdicts().await;
        for verdict in &verdicts {
            self.record(verdict);
            self.report(judge::names(&situation, verdict));
        }
        if let Some(verdict) = verdicts
            .iter()
            .find(|verdict| verdict.state == HealthState::Healthy)
        {
            self.check_healthy(&situation, verdict).await;
        }
        let owed = judge::owed(&situation, assignments);
        let late = self
            .writer
            .late(&owed, PROGRESS_TIME.saturating_sub(begun.elapsed()))
            .await;
        self.world.trace().count("progress-checks");
        self.report(judge::progress(&situation, &late));
        situation
    }

    async fn check_healthy(&self, situation: &Situation, verdict: &ClusterHealth) {
        let targets = Target::all(&self.assignments());
        let late = self.writer.late(&targets, HEALTHY_WRITE_TIME).await;
        self.world.trace().count("healthy-checks");
        self.report(judge::healthy(situation, verdict, &late));
    }

    /// Kills a random node if any node says that the cluster survives it.
    async fn check_tolerance(&mut self, situation: &Situation) {
        let verdicts = self.verdicts().await;
        let claim = verdicts
            .iter()
            .find(|verdict| verdict.tolerance.failures > Some(0));
        let mut running = self.world.machines();
        running.retain(Machine::runs);
        let (Some(claim), Some(killed)) = (claim, self.chance.pick(&running)) else {
            return;
        };
        self.record(claim);
        if situation.leaves_only_a_star(killed.id()) {
            return self.world.trace().event(format_args!(
                "node {} is spared: only a star would be left",
                killed.id()
            ));
        }
        killed.kill().await;
        sleep(NAMING_TIME).await;
        let targets = Target::all(&self.assignments());
        let late = self.writer.late(&targets, PROGRESS_TIME - NAMING_TIME).await;
        self.world.trace().count(TOLERANCE_CHECKS);
        self.report(judge::survived(situation, claim, killed.id(), &late));
    }

    /// Ends all faults, waits until the cluster calls itself healthy, and checks that.
    async fn recover(&self) {
        let until = Instant::now() + READY_TIME;
        self.world.settle().await;
        while !self.has_failed() {
            let verdicts = self.verdicts().await;
            let Some(worst) = verdicts.iter().max_by_key(|verdict| verdict.state) else {
                return;
            };
            if worst.state == HealthState::Healthy {
                return self.check_healthy(&Situation::default(), worst).await;
            }
            if Instant::now() >= until {
                let ClusterHealth { asked, summary, .. } = worst;
                return self.world.violation(format_args!(
                    "recovery: {READY_TIME:?} after the faults ended, node {asked} says `{summary}`"
                ));
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Health according to each node that runs.
    async fn verdicts(&self) -> Vec<ClusterHealth> {
        let machines = self.world.machines();
        let nodes = machines
            .iter()
            .filter(|machine| machine.runs())
            .filter_map(Machine::cluster);
        join_all(nodes.map(|node| async move { node.health().await })).await
    }

    fn record(&self, verdict: &ClusterHealth) {
        let ClusterHealth {
            asked,
            state,
            facts,
            findings,
            ..
        } = verdict;
        let found: Vec<_> = findings
            .iter()
            .map(|finding| (&finding.code, &finding.nodes))
            .collect();
        self.world
            .trace()
            .event(format_args!("node {asked} says {state} · {facts} · {found:?}"));
    }

    /// Newest assignments that any node knows.
    fn assignments(&self) -> PartitionMap {
        let machines = self.world.machines();
        let maps = machines
            .iter()
            .filter_map(Machine::cluster)
            .map(|node| node.partitions().assignments());
        maps.max_by_key(PartitionMap::generation).unwrap_or_default()
    }

    fn report(&self, violations: impl IntoIterator<Item = String>) {
        violations
            .into_iter()
            .for_each(|violation| self.world.violation(violation));
    }
}
