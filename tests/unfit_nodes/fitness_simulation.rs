//! [`FitnessSimulation`]: a simulated cluster with a topic and a singleton, and what the tests observe of it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    Cluster, DataPlane, Lead, Profile, Release, Replica, SingletonRun, StartError, TopicSpec,
    topics::{NodeStatus, PartitionMap},
};
use rivven_sim::{Host, Node, World};
use rivven_transport::LinkProfile;
use rivven_types::NodeId;
use tokio::time::{Instant, sleep};

pub(crate) const PARTITIONS: u32 = 15;

pub(crate) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Link with this round trip.
pub(crate) fn link(round_trip_ms: u64) -> LinkProfile {
    LinkProfile {
        delay: ms(round_trip_ms / 2),
        jitter: ms(1),
        ..LinkProfile::default()
    }
}

/// Data plane without data, whose leaders admit every replica on a running node that they reach.
#[derive(Clone)]
struct Plane {
    node: Node,
    leads: Arc<Mutex<BTreeMap<u32, Lead>>>,
    unreached: Arc<Mutex<Vec<NodeId>>>,
}

impl DataPlane for Plane {
    const KEEPS_MINIMUM: bool = true;

    async fn lead(&self, lead: &Lead) {
        self.leads
            .lock()
            .unwrap()
            .insert(lead.replica().partition, lead.clone());
        let lead = lead.clone();
        let unreached = Arc::clone(&self.unreached);
        self.node.spawn(async move {
            while let Some(mut late) = lead.late().await {
                late.retain(|start| !unreached.lock().unwrap().contains(&start.node));
                let _ = lead.report(&[lead.in_sync(), late].concat()).await;
            }
        });
    }
    async fn release(&self, _: &Release) {}
    async fn close(&self, _: &Replica) {}
}

pub(crate) struct Program {
    _cluster: Cluster,
    plane: Plane,
    job: Arc<Mutex<Option<SingletonRun>>>,
}

/// Whether the nodes have a data plane, and so leases.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Data,
    Metadata,
}

impl Kind {
    /// Each kind for every other seed.
    fn of(world: &World) -> Self {
        [Self::Data, Self::Metadata][usize::from(world.seed() % 2 == 1)]
    }
}

async fn start(node: Node, kind: Kind, profile: Profile) -> Result<Program, StartError> {
    let mut config = node.config();
    config.profile = profile;
    let plane = Plane {
        node,
        leads: Arc::default(),
        unreached: Arc::default(),
    };
    let cluster = match kind {
        Kind::Data => Cluster::start_with(config, plane.clone()).await?,
        Kind::Metadata => Cluster::start(config).await?,
    };
    let job = Arc::new(Mutex::new(None));
    let latest = Arc::clone(&job);
    let run = move |run: SingletonRun| {
        *latest.lock().unwrap() = Some(run.clone());
        async move { run.cancelled().await }
    };
    cluster.singleton("job", run).unwrap();
    Ok(Program {
        _cluster: cluster,
        plane,
        job,
    })
}

pub(crate) struct FitnessSimulation {
    pub(crate) world: World,
    kind: Kind,
    hosts: Vec<Host<Program>>,
}

impl FitnessSimulation {
    /// Starts `count` nodes with the default profile.
    pub(crate) async fn start(world: World, count: usize) -> Self {
        let kind = Kind::of(&world);
        Self::with_profiles(world, kind, vec![Profile::default(); count]).await
    }

    /// Starts a node for each profile, and waits until the leases have their lasting length.
    pub(crate) async fn with_profiles(world: World, kind: Kind, profiles: Vec<Profile>) -> Self {
        let count = profiles.len() as u64;
        let profile = move |node: &Node| profiles[usize::try_from(node.id()).unwrap() - 1];
        let hosts = world
            .cluster(count, move |node| start(node.clone(), kind, profile(&node)))
            .await;
        let sim = Self { world, kind, hosts };
        let spec = TopicSpec::new(PARTITIONS).replication_factor(3);
        sim.node(1).partitions().create_topic("t", spec).await.unwrap();
        let is_settled = |map: PartitionMap| {
            map.leader_lease().is_some() && map.longest_leader_lease_ms() == map.leader_lease_ms()
        };
        sim.within(20_000, "the start", || {
            sim.ids().all(|id| is_settled(sim.map(id))) && sim.all_served(1) && sim.job().is_some()
        })
        .await;
        sim
    }

    pub(crate) fn host(&self, id: NodeId) -> &Host<Program> {
        self.hosts.iter().find(|host| host.id() == id).unwrap()
    }

    pub(crate) fn node(&self, id: NodeId) -> Cluster {
        self.host(id).cluster().unwrap()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.hosts.iter().map(Host::id)
    }

    /// All nodes, the controller first.
    pub(crate) fn roles(&self) -> Vec<NodeId> {
        let controller = self.node(1).status().controller;
        let mut ids: Vec<NodeId> = self.ids().collect();
        ids.sort_by_key(|id| Some(*id) != controller);
        ids
    }

    pub(crate) fn map(&self, asked: NodeId) -> PartitionMap {
        self.node(asked).partitions().assignments()
    }

    /// Whether `node` is down, leads nothing and is in sync for nothing, as `asked` knows.
    pub(crate) fn has_given_way(&self, asked: NodeId, node: NodeId) -> bool {
        let map = self.map(asked);
        let mut partitions = map.topics().flat_map(|topic| topic.partitions());
        map.node(node).unwrap().status == NodeStatus::Down
            && map.leaders_of(node) == 0
            && partitions.all(|partition| partition.in_sync().all(|other| other != node))
    }

    /// Whether every partition has a leader that `asked` knows, and that may acknowledge.
    pub(crate) fn all_served(&self, asked: NodeId) -> bool {
        (0..PARTITIONS).all(|partition| {
            let leader = self.node(asked).partitions().leader("t", partition).ok();
            leader
                .and_then(|leader| self.host(leader.node).program())
                .is_some_and(|program| {
                    let leads = program.plane.leads.lock().unwrap();
                    self.kind == Kind::Metadata
                        || leads.get(&partition).is_some_and(|lead| lead.check().is_ok())
                })
        })
    }

    /// Node on which the singleton runs.
    pub(crate) fn job(&self) -> Option<NodeId> {
        let runs = |program: Arc<Program>| {
            program
                .job
                .lock()
                .unwrap()
                .as_ref()
                .is_some_and(|run| run.check().is_ok())
        };
        self.hosts
            .iter()
            .find(|host| host.program().is_some_and(runs))
            .map(Host::id)
    }

    pub(crate) fn problems(&self, node: NodeId) -> Vec<String> {
        self.node(node)
            .status()
            .problems
            .into_iter()
            .map(|problem| problem.code)
            .collect()
    }

    pub(crate) fn is_ready(&self, node: NodeId) -> bool {
        self.node(node).readiness().iter().all(|check| check.ok)
    }

    pub(crate) fn cut(&self, one: NodeId, other: NodeId) {
        self.world.network().partition(&[one], &[other]);
    }

    /// Cuts the leader of `partition` from `others`. It continues without them, as a program does.
    pub(crate) async fn strand(&self, (partition, leader): (u32, NodeId), others: &[NodeId]) {
        self.world.network().partition(&[leader], others);
        let plane = |node| self.host(node).program().unwrap().plane.clone();
        plane(leader).unreached.lock().unwrap().extend(others);
        for other in others {
            plane(*other).unreached.lock().unwrap().push(leader);
        }
        let lead = plane(leader).leads.lock().unwrap()[&partition].clone();
        lead.report(&[lead.me()]).await.unwrap();
    }

    /// Waits until `holds`, and returns the time that this took.
    pub(crate) async fn within(&self, limit_ms: u64, what: &str, holds: impl Fn() -> bool) -> Duration {
        let begun = Instant::now();
        while !holds() {
            assert!(
                begun.elapsed() < ms(limit_ms),
                "not within {limit_ms} ms: {what}\n{}",
                self.describe()
            );
            sleep(ms(10)).await;
        }
        self.world
            .trace()
            .event(format_args!("after {:?}: {what}", begun.elapsed()));
        begun.elapsed()
    }

    /// Checks that `holds` stays true.
    pub(crate) async fn throughout(&self, time_ms: u64, what: &str, holds: impl Fn() -> bool) {
        let begun = Instant::now();
        while begun.elapsed() < ms(time_ms) {
            assert!(
                holds(),
                "ended after {:?}: {what}\n{}",
                begun.elapsed(),
                self.describe()
            );
            sleep(ms(20)).await;
        }
    }

    /// Epochs of all partitions as node 1 knows them. They change with every leader and every in-sync replica.
    pub(crate) fn epochs(&self) -> Vec<impl PartialEq + std::fmt::Debug + use<>> {
        let map = self.map(1);
        let partitions = map.topics().flat_map(|topic| topic.partitions());
        partitions.map(|partition| partition.partition_epoch()).collect()
    }

    fn describe(&self) -> String {
        let running = self.hosts.iter().filter_map(Host::cluster);
        let lines = running.map(|node| {
            let status = node.status();
            let map = node.partitions().assignments();
            let nodes = map.nodes().map(|node| (node.status, map.leaders_of(node.id())));
            let nodes = nodes.collect::<Vec<_>>();
            let lease = map.leader_lease_ms();
            let id = status.node_id;
            let controller = status.controller;
            let problems = self.problems(status.node_id);
            format!("node {id}: controller {controller:?}, lease {lease} ms, {nodes:?}, {problems:?}")
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}
