//! [`StateSimulation`]: a simulated cluster with the state `sum`, whose nodes run programs of the test's choice.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    Cluster, ClusterHealth, HealthState, NodeId, StartError,
    monitoring::{StateCondition, StateStatus},
    offline::{self, RestoreMode, Signer},
};
use rivven_sim::{Host, Node, Volume, World};
use rivven_state::{Replicated, StateBuilder, prelude::*};
use tokio::time::{Instant, sleep};

use crate::{
    alarms::{self, Alarms, CANNOT_COUNT, COUNTS_IN_MIGRATION, COUNTS_IN_UPGRADE, MailServer, PLAIN},
    states::{Command, FIRST, FIXED, Knobs, ODD, Query, SECOND, Signed, Stored, Sum, UNSTEADY},
};

pub(crate) const NAME: &str = "sum";

/// Handle that can send every command.
pub(crate) type Handle = Replicated<Sum<SECOND>>;

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Without,
    First,
    Fixed,
    Second,
    Odd,
    Unsteady,
    Disk,
    /// Ten states.
    Many,
    /// The first release with another type of its total, and the same version.
    Signed,
    Alarms,
    AlarmsCountingInUpgrade,
    AlarmsCountingInMigration,
    AlarmsThatCannotCount,
}

impl Program {
    /// In memory and on disk, each for every other seed.
    pub(crate) fn of(world: &World) -> Self {
        if world.seed().is_multiple_of(2) {
            Self::First
        } else {
            Self::Disk
        }
    }
}

/// Seeds of a test that runs with both kinds of state: only `seed`, except in the sweeps.
pub(crate) fn seeds(seed: u64) -> std::ops::Range<u64> {
    match std::env::var_os("RIVVEN_SWEEPS") {
        Some(_) => 0..10,
        None => seed..seed + 1,
    }
}

type Plans = Arc<Mutex<BTreeMap<NodeId, (Program, Arc<Mutex<Knobs>>)>>>;

fn with_alarms<const RELEASE: u8>(builder: StateBuilder, server: Arc<Mutex<MailServer>>) -> StateBuilder {
    let send = move |(), run| std::future::ready(alarms::send(&server, run));
    builder
        .state(NAME, Alarms::<RELEASE>::default())
        .effects(NAME, Alarms::<RELEASE>::mails, send)
}

async fn start(
    node: Node,
    program: Program,
    knobs: Arc<Mutex<Knobs>>,
    server: Arc<Mutex<MailServer>>,
) -> Result<Cluster, StartError> {
    let builder = Cluster::builder(node.config());
    let builder = match program {
        Program::Without => return builder.start().await,
        Program::First => builder.state(NAME, Sum::<FIRST>::default()),
        Program::Fixed => builder.state(NAME, Sum::<FIXED>::default()),
        Program::Second => builder.state(NAME, Sum::<SECOND>::default()),
        Program::Odd => builder.state(NAME, Sum::<ODD>::default()),
        Program::Unsteady => builder.state(NAME, Sum::<UNSTEADY>::default()),
        Program::Many => (1..10).fold(builder.state(NAME, Sum::<FIRST>::default()), |builder, number| {
            builder.state(&format!("sum-{number}"), Sum::<FIRST>::default())
        }),
        Program::Signed => builder.state(NAME, Signed::default()),
        Program::Alarms => with_alarms::<PLAIN>(builder.into(), server),
        Program::AlarmsCountingInUpgrade => with_alarms::<COUNTS_IN_UPGRADE>(builder.into(), server),
        Program::AlarmsCountingInMigration => with_alarms::<COUNTS_IN_MIGRATION>(builder.into(), server),
        Program::AlarmsThatCannotCount => with_alarms::<CANNOT_COUNT>(builder.into(), server),
        Program::Disk => builder.disk_state(NAME, move |dir| Stored::open(dir, &knobs)),
    };
    builder.start().await
}

pub(crate) struct StateSimulation {
    pub(crate) world: World,
    pub(crate) mail_server: Arc<Mutex<MailServer>>,
    plans: Plans,
}

impl StateSimulation {
    pub(crate) async fn start(world: &World, count: u64, program: Program) -> Self {
        let plans = Plans::default();
        let shared = Arc::clone(&plans);
        let mail_server = Arc::default();
        let server = Arc::clone(&mail_server);
        let start = move |node: Node| {
            let (program, knobs) = shared
                .lock()
                .unwrap()
                .entry(node.id())
                .or_insert((program, Arc::default()))
                .clone();
            start(node, program, knobs, Arc::clone(&server))
        };
        world.cluster(count, start).await;
        Self {
            world: world.clone(),
            mail_server,
            plans,
        }
    }

    pub(crate) fn host(&self, node: NodeId) -> Host<Cluster> {
        self.world
            .hosts()
            .into_iter()
            .find(|host| host.id() == node)
            .unwrap()
    }

    pub(crate) fn node(&self, node: NodeId) -> Cluster {
        self.host(node).cluster().unwrap()
    }

    pub(crate) fn handle(&self, node: NodeId) -> Handle {
        self.node(node).state(NAME).unwrap()
    }

    /// Handle for every release of the alarms.
    pub(crate) fn alarms(&self, node: NodeId) -> Replicated<Alarms<PLAIN>> {
        self.node(node).state(NAME).unwrap().with_timeout(secs(20))
    }

    /// Waits until all replicas use `version`.
    pub(crate) async fn await_version(&self, version: u32) {
        self.verdict(|health| {
            let mut states = health.nodes.iter().flat_map(|node| &node.states);
            health.state == HealthState::Healthy && states.all(|state| state.cluster_version == version)
        })
        .await;
    }

    /// Backup through `node`.
    pub(crate) async fn backup(&self, node: NodeId) -> Vec<u8> {
        let mut backup = self.node(node).backup(secs(10)).await.unwrap();
        let mut bytes = Vec::new();
        while let Some(chunk) = backup.next().await.unwrap() {
            bytes.extend(chunk);
        }
        bytes
    }

    /// Restores `backup` as a new cluster on the stopped `node`, whose data directory must be empty.
    pub(crate) async fn restore(&self, node: NodeId, backup: Vec<u8>) {
        self.world.new_authority().await;
        let mut config = self.host(node).config();
        let restore = |dir: std::path::PathBuf| async move {
            let file = dir.with_extension("backup");
            std::fs::write(&file, backup).unwrap();
            config.data_dir = Some(dir);
            offline::restore(config, &file, RestoreMode::NewCluster(Signer::Any)).await
        };
        self.host(node).offline(Volume::DataDir, restore).await.unwrap();
        self.world.settle().await;
    }

    pub(crate) fn knobs(&self, node: NodeId) -> Arc<Mutex<Knobs>> {
        Arc::clone(&self.plans.lock().unwrap()[&node].1)
    }

    pub(crate) fn status(&self, node: NodeId) -> StateStatus {
        self.node(node).status().states.pop().unwrap_or_default()
    }

    /// Leader of the state, and two other nodes of three.
    pub(crate) fn roles(&self) -> [NodeId; 3] {
        let leader = self.status(1).leader.unwrap();
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }

    pub(crate) async fn add(&self, node: NodeId, number: u64) -> u64 {
        self.handle(node)
            .propose(Command::Add(number))
            .await
            .unwrap()
            .answer
    }

    /// Restarts `node` with `program`.
    pub(crate) async fn deploy(&self, node: NodeId, program: Program) {
        self.host(node).stop().await;
        self.plans.lock().unwrap().get_mut(&node).unwrap().0 = program;
        self.host(node).boot().await;
    }

    /// Ends all nodes at once, and starts them with `program`.
    pub(crate) async fn crash_into(&self, program: Program) {
        let hosts = self.world.hosts::<Cluster>();
        for host in &hosts {
            host.kill().await;
        }
        for host in &hosts {
            self.plans.lock().unwrap().get_mut(&host.id()).unwrap().0 = program;
            host.boot().await;
        }
    }

    /// Restarts the three nodes with `program`, each once the one before is ready.
    pub(crate) async fn roll(&self, program: Program) {
        for node in 1..=3 {
            self.deploy(node, program).await;
            self.node(node).wait_ready(secs(20)).await.unwrap();
        }
    }

    /// Removes the entries of the state's directory on a stopped node whose names begin with `prefix`.
    pub(crate) async fn remove(&self, node: NodeId, prefix: &'static str) {
        let remove = |dir: std::path::PathBuf| async move {
            let entries = std::fs::read_dir(dir.join("states").join(NAME))
                .unwrap()
                .map(Result::unwrap);
            let found = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
            let paths: Vec<_> = found.map(|entry| entry.path()).collect();
            assert!(!paths.is_empty());
            for path in paths {
                match path.is_dir() {
                    true => std::fs::remove_dir_all(path).unwrap(),
                    false => std::fs::remove_file(path).unwrap(),
                }
            }
        };
        self.host(node).offline(Volume::DataDir, remove).await;
    }

    /// Waits until the verdict of the first running node is as `expected`.
    pub(crate) async fn verdict(&self, expected: impl Fn(&ClusterHealth) -> bool) -> ClusterHealth {
        let deadline = Instant::now() + secs(40);
        loop {
            let node = self
                .world
                .hosts::<Cluster>()
                .iter()
                .find_map(Host::cluster)
                .unwrap();
            let health = node.health().await;
            if expected(&health) {
                return health;
            }
            let states: Vec<_> = health.nodes.iter().map(|node| &node.states).collect();
            assert!(
                Instant::now() < deadline,
                "{}\n{:#?}\n{states:#?}",
                health.summary,
                health.findings
            );
            sleep(Duration::from_millis(250)).await;
        }
    }

    /// Waits for a finding `code` that concerns `nodes` and says `text`.
    pub(crate) async fn finding(&self, code: &str, nodes: &[NodeId], text: &str) -> ClusterHealth {
        self.verdict(|health| {
            let found = || {
                health
                    .findings
                    .iter()
                    .flat_map(|finding| finding.effects.iter().chain([finding]))
                    .filter(|finding| finding.code == code)
            };
            found().any(|finding| finding.message.contains(text))
                && nodes
                    .iter()
                    .all(|node| found().any(|finding| finding.nodes.contains(node)))
        })
        .await
    }

    /// Waits until the cluster is healthy, and checks that each of its replicas has `total`.
    pub(crate) async fn assert_all_have(&self, total: u64) {
        let serves = |states: &[StateStatus]| {
            states
                .iter()
                .any(|state| state.condition == StateCondition::Serving)
        };
        let health = self
            .verdict(|health| {
                health.state == HealthState::Healthy && health.nodes.iter().all(|node| serves(&node.states))
            })
            .await;
        for node in health.nodes.iter().filter_map(|node| node.node_id) {
            assert_eq!(
                self.handle(node).query(Linearizable, Query::Total).await,
                Ok(total),
                "node {node}"
            );
        }
    }
}
