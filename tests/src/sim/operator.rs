//! Simulation of an operator who starts nodes with the wrong files, and later puts the right ones back.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

mod ledger;
mod load;
mod mistake;

use std::{error::Error, time::Duration};

use rivven_cluster::{Cluster, TopicSpec};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_sim::{Chance, Host, Image, Node, Volume, World};
use tokio::time::sleep;

pub use self::mistake::Mistake;
use self::{
    load::{Load, TOPIC},
    mistake::Content,
};

/// Simulated time that one mistake takes, roughly.
const ROUND_TIME: Duration = Duration::from_secs(30);

/// Time of calm load before a mistake.
const CALM_TIME: Duration = Duration::from_secs(2);

/// Least age of an old copy. A store that lacks less than 5 s of appends looks like one after a crash.
const OLD_AFTER: Duration = Duration::from_secs(7);

/// Time for which the wrong files stay: long enough for an election, and for a replica to be refilled.
const MISTAKE_TIME: Duration = Duration::from_secs(6);

/// Node, or the reason why it refuses to start.
type Program = Result<Cluster, String>;

async fn start(node: Node) -> Result<Cluster, Box<dyn Error + Send + Sync>> {
    let mut options = LogOptions::default();
    options.upkeep_interval = Duration::from_secs(2);
    let log = Log::open(SegmentStore::open(node.dir())?, options)?;
    Ok(Cluster::start_with(node.config(), log).await?)
}

/// Makes some of `mistakes` for about this long, one after the other, under a load of keys, a lock and records.
/// Consecutive seeds begin with consecutive mistakes.
///
/// # Panics
/// There are fewer than three nodes.
pub async fn no_mistake_mixes_destroys_or_hides(
    world: World,
    nodes: u64,
    time: Duration,
    mistakes: Vec<Mistake>,
) {
    assert!(nodes >= 3, "the scenario needs three nodes");
    let rounds = time.as_secs().div_ceil(ROUND_TIME.as_secs());
    let (mut chance, count) = (world.chance(2), mistakes.len() as u64);
    let numbers = (0..rounds).map(|round| {
        if round == 0 {
            world.seed() % count
        } else {
            chance.below(count)
        }
    });
    let planned: Vec<Mistake> = numbers
        .filter_map(|number| mistakes.get(usize::try_from(number).ok()?).copied())
        .collect();
    let trace = world.trace().clone();
    let program = move |node: Node| {
        let trace = trace.clone();
        async move {
            let (id, started) = (node.id(), start(node).await.map_err(|error| error.to_string()));
            if let Err(error) = &started {
                trace.event(format_args!("node {id} refuses to start: {error}"));
            }
            Ok::<Program, String>(started)
        }
    };
    let hosts = world.cluster(nodes, program).await;
    let mut operator = Operator {
        world: world.clone(),
        foreign: vec![Vec::new(); planned.len()],
        hosts,
        chance,
    };
    if planned
        .iter()
        .any(|mistake| mistake.content == Content::OtherCluster)
    {
        operator.keep_another_cluster(&planned).await;
    }
    let load = operator.create_topic(false).await;
    let _clients = load.start();
    for (round, mistake) in planned.iter().enumerate() {
        operator.make(*mistake, round, &load).await;
        for violation in load.judge().await {
            world.violation(format_args!("{mistake}: {violation}"));
        }
        if !world.trace().violations().is_empty() {
            return;
        }
    }
    let made = world.trace().counts().get("mistakes").copied().unwrap_or(0);
    if made < rounds.max(1) {
        world.violation(format_args!("only {made} mistakes have changed any file"));
    }
}

/// Images of the volumes that a mistake concerns, for each machine.
type Images = Vec<Vec<Image>>;

/// Machine with its position in [`Images`].
type Victim = (usize, Host<Program>);

struct Operator {
    world: World,
    hosts: Vec<Host<Program>>,
    /// Files of another cluster, for each round.
    foreign: Vec<Images>,
    chance: Chance,
}

impl Operator {
    async fn create_topic(&self, is_foreign: bool) -> Load {
        let spec = TopicSpec::new(1).replication_factor(3);
        let partitions = self.hosts.first().and_then(Host::cluster).unwrap().partitions();
        let spec = spec.setting("min-in-sync-replicas", "2");
        partitions.create_topic(TOPIC, spec).await.unwrap();
        Load::new(&self.world, is_foreign).await
    }

    /// Fills the cluster, copies its files, and founds the real one.
    async fn keep_another_cluster(&mut self, planned: &[Mistake]) {
        let clients = self.create_topic(true).await.start();
        // It may have more data than the real one, or less.
        sleep(self.chance.millis(1_000, 4_000)).await;
        drop(clients);
        self.foreign = planned.iter().map(|mistake| self.copy(*mistake)).collect();
        self.world.found_again().await;
    }

    fn copy(&self, mistake: Mistake) -> Images {
        let copy = |host: &Host<Program>| {
            mistake
                .volumes()
                .iter()
                .map(|volume| host.copy(*volume))
                .collect()
        };
        self.hosts.iter().map(copy).collect()
    }

    /// Makes the mistake, leaves it in place for a while, and reverts it.
    async fn make(&mut self, mistake: Mistake, round: usize, load: &Load) {
        sleep(CALM_TIME).await;
        let mut victims: Vec<_> = self.hosts.iter().cloned().enumerate().collect();
        self.chance.shuffle(&mut victims);
        let others = victims.split_off(mistake.victims(self.hosts.len()));
        let older = match mistake.content {
            Content::Older => self.age_a_copy(mistake, &victims).await,
            Content::Empty | Content::OtherNode | Content::OtherCluster => Images::new(),
        };
        let ids: Vec<_> = victims.iter().map(|(_, host)| host.id()).collect();
        self.world
            .trace()
            .event(format_args!("mistake {mistake} on nodes {ids:?}"));
        let others = if self.chance.percent(50) {
            others
        } else {
            Vec::new()
        };
        self.stop(&[victims.clone(), others].concat()).await;

        let real = self.copy(mistake);
        let wrong = match mistake.content {
            Content::Empty => vec![vec![Image::default(); mistake.volumes().len()]; real.len()],
            Content::Older => older,
            Content::OtherNode => real.iter().cycle().skip(1).take(real.len()).cloned().collect(),
            Content::OtherCluster => self.foreign.get(round).cloned().unwrap(),
        };
        if victims
            .iter()
            .all(|(index, _)| wrong.get(*index) != real.get(*index))
        {
            self.world.trace().count("mistakes");
            self.world.trace().count(&mistake.to_string());
        }
        for victim in &victims {
            replace(mistake, victim, &wrong).await;
        }
        self.boot().await;
        for _ in 0..2 {
            tokio::join!(biased; sleep(MISTAKE_TIME / 2), async {
                sleep(MISTAKE_TIME / 3).await;
                load.look().await;
            });
        }

        self.revert(mistake, &victims, &real).await;
    }

    /// Copies the files, and lets them grow old. An old data directory is recognised only if its node has started
    /// since, and a majority of unrecognised ones may lose writes.
    async fn age_a_copy(&mut self, mistake: Mistake, victims: &[Victim]) -> Images {
        let older = self.copy(mistake);
        let restarts =
            self.chance.percent(50) || (victims.len() > 1 && mistake.volumes().contains(&Volume::DataDir));
        for victim in victims.chunks(1).filter(|_| restarts) {
            self.stop(victim).await;
            self.world.settle().await;
        }
        sleep(OLD_AFTER).await;
        older
    }

    /// Gives the nodes their `real` files back, at once or in turn, and waits until the cluster has settled.
    async fn revert(&mut self, mistake: Mistake, victims: &[Victim], real: &Images) {
        let at_once = if self.chance.percent(50) { victims.len() } else { 1 };
        for group in victims.chunks(at_once) {
            self.stop(group).await;
            let meanwhile = self.copy(mistake);
            self.boot_with(mistake, group, real, "its own files").await;
            // A wrong copy that was accepted has caught up, and is now the newest. `status` says so.
            let is_superseded = |(_, host): &&Victim| {
                let mut problems = host.cluster().into_iter().flat_map(|node| node.status().problems);
                problems.any(|problem| problem.code == "superseded")
            };
            let superseded: Vec<_> = group.iter().filter(is_superseded).cloned().collect();
            if mistake.content == Content::Older && !superseded.is_empty() {
                self.boot_with(mistake, &superseded, &meanwhile, "the newest copy")
                    .await;
            }
        }
        self.boot().await;
        self.world.settle().await;
    }

    async fn boot_with(&mut self, mistake: Mistake, victims: &[Victim], images: &Images, what: &str) {
        for victim in victims {
            self.world
                .trace()
                .event(format_args!("node {} gets {what}", victim.1.id()));
            replace(mistake, victim, images).await;
        }
        self.boot().await;
        sleep(self.chance.millis(1_500, 3_000)).await;
    }

    /// Stops the nodes, all in order or all by a power cut.
    async fn stop(&mut self, hosts: &[Victim]) {
        let is_orderly = self.chance.percent(50);
        for (_, host) in hosts {
            if is_orderly {
                host.stop().await
            } else {
                host.kill().await
            }
        }
    }

    /// Starts every node that does not run, as its supervisor would.
    async fn boot(&self) {
        for host in &self.hosts {
            let runs = host
                .cluster()
                .is_some_and(|node| node.liveness().iter().all(|check| check.ok));
            if !runs {
                host.kill().await;
                host.boot().await;
            }
        }
    }
}

async fn replace(mistake: Mistake, (index, host): &Victim, images: &Images) {
    for (volume, image) in mistake.volumes().iter().zip(images.get(*index).unwrap()) {
        host.replace(*volume, image).await;
    }
}
