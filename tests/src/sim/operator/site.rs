//! [`Site`]: the machines of a run, their clients, and what their operator has on the shelf.

use std::{
    collections::BTreeMap,
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{Cluster, Found, NodeId, Profile, TopicSpec};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_sim::{Chance, Host, Image, Node, Volume, World};
use tokio::{task::JoinSet, time::Instant};

use super::load::{Load, TOPIC};

/// Size of a segment: about five records.
const SEGMENT_BYTES: u64 = 400;

/// Node, or the reason why it refuses to start.
type Program = Result<Cluster, String>;

/// Copies of some volumes of one machine.
pub(super) type Files = Vec<(Volume, Image)>;

/// Backup, and the number of writes that were acknowledged before it.
#[derive(Clone, Default)]
pub(super) struct Backup {
    pub(super) bytes: Vec<u8>,
    pub(super) written: usize,
    /// Term and index of its last entry.
    pub(super) last: (u64, u64),
}

/// First acknowledged writes of which the operator has destroyed every usable copy; `None` if there is no such write.
#[derive(Clone, Copy, Default)]
pub(super) struct Doomed {
    pub(super) keys: Option<usize>,
    pub(super) records: Option<usize>,
}

pub(super) struct Site {
    pub(super) world: World,
    pub(super) chance: Chance,
    pub(super) load: Load,
    pub(super) writers: JoinSet<()>,
    /// Founding that the operator wants.
    pub(super) founding: Option<String>,
    /// Files that were taken from a node, and still exist.
    pub(super) shelf: BTreeMap<NodeId, Files>,
    pub(super) backup: Backup,
    pub(super) doomed: Doomed,
    /// Nodes that join a restored or recovered one, and the time at which the operator gets to start each.
    pub(super) joins_at: BTreeMap<NodeId, Instant>,
    /// Whether the nodes start with `raft.found: never`.
    never_founds: Arc<AtomicBool>,
}

impl Site {
    /// Founds a cluster, and starts its load.
    pub(super) async fn start(world: &World, nodes: u64, is_foreign: bool) -> Self {
        let never_founds = Arc::new(AtomicBool::new(false));
        let never = Arc::clone(&never_founds);
        let program = move |node| {
            let started = start(node, never.load(Ordering::Relaxed));
            async { Ok::<Program, String>(started.await.map_err(|error| error.to_string())) }
        };
        world.set_profile(Profile::Lan);
        world.cluster(nodes, program).await;
        let mut site = Self {
            world: world.clone(),
            chance: world.chance(3),
            load: Load::new(world, is_foreign).await,
            writers: JoinSet::new(),
            founding: None,
            shelf: BTreeMap::new(),
            joins_at: BTreeMap::new(),
            backup: Backup::default(),
            doomed: Doomed::default(),
            never_founds,
        };
        site.begin_load().await;
        site
    }

    /// Replaces the cluster by another one with the same certificates.
    pub(super) async fn found_again(&mut self) {
        self.end_load().await;
        self.world.found_again().await;
        self.load = Load::new(&self.world, false).await;
        self.begin_load().await;
    }

    pub(super) async fn end_load(&mut self) {
        self.writers.shutdown().await;
        self.load.disconnect().await;
    }

    async fn begin_load(&mut self) {
        let node = self.node(1).unwrap();
        let spec = TopicSpec::new(1).replication_factor(self.ids().len().try_into().unwrap());
        let spec = spec
            .setting("min-in-sync-replicas", "2")
            .setting("x-retention-ms", "3600000");
        node.partitions().create_topic(TOPIC, spec).await.unwrap();
        self.founding = node.status().founding_id;
        self.writers = self.load.start();
    }

    /// Stops the nodes, all in order or all by a power cut.
    pub(super) async fn stop(&mut self, nodes: &[NodeId]) {
        let is_orderly = self.chance.percent(50);
        for node in nodes {
            match is_orderly {
                true => self.host(*node).stop().await,
                false => self.host(*node).kill().await,
            }
        }
    }

    /// Starts every machine that is off.
    pub(super) async fn boot(&self) {
        for node in self.ids() {
            if self.joins_at.get(&node).is_none_or(|at| *at <= Instant::now()) {
                self.host(node).boot().await;
            }
        }
    }

    pub(super) fn set_never_founds(&self, never: bool) {
        self.never_founds.store(never, Ordering::Relaxed);
    }

    pub(super) fn copy(&self, node: NodeId, volumes: &[Volume]) -> Files {
        volumes
            .iter()
            .map(|volume| (*volume, self.host(node).copy(*volume)))
            .collect()
    }

    pub(super) fn put(&self, node: NodeId, files: &Files) {
        files
            .iter()
            .for_each(|(volume, image)| self.host(node).overwrite(*volume, image));
    }

    /// Error with which a node has refused to start, or has stopped.
    pub(super) fn error(&self, node: NodeId) -> Option<String> {
        match &*self.host(node).program()? {
            Ok(cluster) => Some(cluster.liveness().into_iter().find(|check| !check.ok)?.detail),
            Err(error) => Some(error.clone()),
        }
    }

    /// Running node.
    pub(super) fn node(&self, node: NodeId) -> Option<Cluster> {
        self.host(node).cluster().filter(|_| self.error(node).is_none())
    }

    /// Running node of the wanted cluster that is ready.
    pub(super) fn member(&self) -> Option<Cluster> {
        let mut nodes = self.ids().into_iter().filter_map(|node| self.node(node));
        nodes.find(|node| {
            node.status().founding_id == self.founding && node.readiness().iter().all(|check| check.ok)
        })
    }

    /// Whether a node runs that knows the topic of the wanted cluster.
    pub(super) fn has_wanted_data(&self) -> bool {
        let mut nodes = self.ids().into_iter().filter_map(|node| self.node(node));
        nodes.any(|node| {
            node.status().founding_id == self.founding
                && node.partitions().assignments().topic(TOPIC).is_some()
        })
    }

    /// Running nodes of other foundings.
    pub(super) fn unwanted(&self) -> Vec<NodeId> {
        let is_unwanted = |node: &NodeId| {
            let founding = self.node(*node).and_then(|node| node.status().founding_id);
            founding.is_some() && founding != self.founding
        };
        self.ids().into_iter().filter(is_unwanted).collect()
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.world.hosts::<Program>().iter().map(Host::id).collect()
    }

    pub(super) fn host(&self, node: NodeId) -> Host<Program> {
        self.world
            .hosts()
            .into_iter()
            .find(|host| host.id() == node)
            .unwrap()
    }

    /// Records an event. Real paths, which differ between runs, lose their directories.
    pub(super) fn note(&self, event: &str) {
        let words = event
            .split(' ')
            .map(|word| word.rsplit_once("/node-").map_or(word, |(_, end)| end));
        self.world
            .trace()
            .event(format_args!("{}", words.collect::<Vec<_>>().join(" ")));
    }
}

async fn start(node: Node, never_founds: bool) -> Result<Cluster, Box<dyn Error + Send + Sync>> {
    let mut config = node.config();
    let mut options = LogOptions::default();
    if never_founds {
        config.founding.found = Found::Never;
    }
    options.upkeep_interval = Duration::from_secs(1);
    let store = SegmentStore::open(node.dir())?.with_segment_bytes(SEGMENT_BYTES);
    let cluster = Cluster::start_with(config, Log::open(store, options)?).await?;
    rivven_group::serve(&cluster)?;
    Ok(cluster)
}
