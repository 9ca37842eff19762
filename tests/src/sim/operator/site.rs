//! [`Simulated`]: the machines of a [`World`] as the site of a trial.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use operator_scenarios::{
    Caller, Content, Entry, Loss, Refusal, Scale, Site, Standing, Volume,
    program::{self, Options, SMALL_MEMORY},
};
use rivven_cluster::{Client, Cluster, ClusterHealth, NodeId, Profile, advice::Action};
use rivven_sim::{Chance, Damage, Host, Image, Node, World};
use tokio::runtime::Handle;

use super::commands;

/// Size of the disk of a node whose resources run out, as on the hosts of the nemesis.
const DISK_BYTES: u64 = 448 << 20;

/// Node, or the reason why it refuses to start.
pub(super) type Program = Result<Cluster, Refusal>;

pub(super) struct Simulated {
    world: World,
    chance: Chance,
    starts: Arc<Mutex<Starts>>,
}

/// Facts that the scenario and the starts of the nodes share.
#[derive(Default)]
struct Starts {
    /// Directory of each node's records.
    stores: BTreeMap<NodeId, PathBuf>,
}

impl Simulated {
    /// Founds a cluster.
    pub(super) async fn start(world: &World, nodes: u64, is_for_exhaustion: bool) -> Self {
        let starts = Arc::<Mutex<Starts>>::default();
        let shared = Arc::clone(&starts);
        let options = Options {
            is_for_exhaustion,
            upkeep_interval: Duration::from_secs(1),
            scrub_interval: None,
        };
        let program = move |node: Node| {
            let config = node.config();
            shared.lock().unwrap().stores.insert(node.id(), node.dir());
            async move { Ok::<Program, String>(Box::pin(program::start(config, &node.dir(), options)).await) }
        };
        world.set_profile(Profile::Lan);
        let hosts = world.cluster(nodes, program).await;
        for host in hosts.iter().filter(|_| is_for_exhaustion) {
            host.resources().set_size(DISK_BYTES);
            host.set_memory(SMALL_MEMORY);
            host.stop().await;
            world.settle().await;
        }
        Self {
            world: world.clone(),
            chance: world.chance(3),
            starts,
        }
    }

    fn host(&self, node: NodeId) -> Host<Program> {
        let mut hosts = self.world.hosts().into_iter();
        hosts.find(|host| host.id() == node).unwrap()
    }

    fn cluster(&self, node: NodeId) -> Result<Cluster> {
        self.host(node).cluster().context("the node does not run")
    }
}

const fn volume_of(volume: Volume) -> rivven_sim::Volume {
    match volume {
        Volume::Data => rivven_sim::Volume::DataDir,
        Volume::Store => rivven_sim::Volume::Program,
    }
}

impl Site for Simulated {
    type Files = Image;
    type Backup = Arc<Vec<u8>>;

    const SCALE: Scale = Scale {
        partitions: 1,
        reading_time: Duration::from_secs(1),
        notice_time: Duration::from_millis(4_500),
        added_pause: Duration::from_secs(1),
        damages_oldest_records: false,
    };

    /// Real paths, which differ between runs, lose their directories.
    fn note(&self, event: &str) {
        let words = event.split(' ');
        let words = words.map(|word| word.rsplit_once("/node-").map_or(word, |(_, end)| end));
        let words = words.map(|word| word.rsplit_once("/offline").map_or(word, |(_, end)| end));
        self.world
            .trace()
            .event(format_args!("{}", Vec::from_iter(words).join(" ")));
    }

    fn count(&self, name: &str) {
        self.world.trace().count(name);
    }

    fn runtime(&self, _: Caller) -> Handle {
        Handle::current()
    }

    async fn connect(&mut self, _: Caller, _: &[NodeId]) -> Result<Client> {
        Ok(self.world.client().await)
    }

    fn stall_greedy_client(&self, _: Duration) -> Result<()> {
        bail!("the simulated network delivers every answer")
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.world.hosts::<Program>().iter().map(Host::id).collect()
    }

    async fn start(&mut self, node: NodeId) -> Result<()> {
        self.host(node).boot().await;
        Ok(())
    }

    async fn stop(&mut self, nodes: &[NodeId], is_crash: bool) -> Result<()> {
        for node in nodes {
            match is_crash {
                true => self.host(*node).kill().await,
                false => self.host(*node).stop().await,
            }
        }
        Ok(())
    }

    /// No node runs while the scenario does.
    fn suspend(&mut self, _: NodeId, _: bool) -> Result<()> {
        Ok(())
    }

    fn standing(&mut self, node: NodeId) -> Result<Standing> {
        Ok(match self.host(node).program().as_deref() {
            None => Standing::Off,
            Some(Ok(cluster)) => program::standing(cluster),
            Some(Err(refusal)) => Standing::Ended(refusal.clone()),
        })
    }

    async fn health(&self, node: NodeId) -> Result<Option<ClusterHealth>> {
        Ok(match self.host(node).cluster() {
            Some(cluster) => Some(cluster.health().await),
            None => None,
        })
    }

    async fn start_clone(&mut self, _: NodeId) -> Result<()> {
        bail!("the simulated network has one process for each node id")
    }

    fn stop_clone(&mut self) -> bool {
        false
    }

    fn set_clock(&mut self, node: NodeId, hours: i64) -> Result<()> {
        self.host(node).set_clock_offset_ms(hours * 3_600_000);
        Ok(())
    }

    async fn settle(&mut self) {
        self.world.settle().await;
    }

    async fn new_authority(&mut self) -> Result<()> {
        self.world.new_authority().await;
        Ok(())
    }

    async fn found_again(&mut self) -> Result<()> {
        self.world.found_again().await;
        Ok(())
    }

    fn dir(&self, node: NodeId, volume: Volume) -> Result<PathBuf> {
        let dir = match volume {
            Volume::Data => self.host(node).config().data_dir,
            Volume::Store => self.starts.lock().unwrap().stores.get(&node).cloned(),
        };
        dir.context("the node has never started")
    }

    fn copy(&mut self, node: NodeId, volume: Volume) -> Result<Image> {
        Ok(self.host(node).copy(volume_of(volume)))
    }

    fn take(&mut self, node: NodeId, volume: Volume) -> Result<Image> {
        let files = self.copy(node, volume)?;
        self.put(node, volume, &Image::default())?;
        Ok(files)
    }

    fn put(&mut self, node: NodeId, volume: Volume, files: &Image) -> Result<()> {
        self.host(node).overwrite(volume_of(volume), files);
        Ok(())
    }

    fn has(&self, node: NodeId, volume: Volume, files: &Image) -> Result<bool> {
        Ok(self.host(node).copy(volume_of(volume)) == *files)
    }

    fn damage(&mut self, node: NodeId, volume: Volume, content: Content) -> Result<()> {
        let damage = match content {
            Content::Unreadable => Damage::UnreadablePage,
            _ => Damage::DeletedFile,
        };
        let before = self.copy(node, volume)?;
        for _ in 0..=self.chance.below(2) {
            self.host(node)
                .damage_volume(volume_of(volume), damage, &mut self.chance);
        }
        if content != Content::Unreadable && self.has(node, volume, &before)? {
            bail!("the mistake has changed no file of node {node}");
        }
        Ok(())
    }

    fn fill_disk(&mut self, node: NodeId, left: u64) -> Result<()> {
        self.host(node).resources().fill(left);
        Ok(())
    }

    fn make_room(&mut self, node: NodeId) -> Result<()> {
        self.host(node).resources().make_room();
        Ok(())
    }

    fn exhaust_descriptors(&mut self, node: NodeId, is_exhausted: bool) -> Result<()> {
        self.host(node).resources().exhaust_descriptors(is_exhausted);
        Ok(())
    }

    async fn set_memory(&mut self, node: NodeId, bytes: u64) -> Result<()> {
        self.host(node).set_memory(bytes);
        self.stop(&[node], false).await
    }

    fn peak_memory(&self, _: NodeId) -> Result<Option<u64>> {
        Ok(None)
    }

    async fn create_topic(&mut self, member: NodeId, name: &str, partitions: u32) -> Result<()> {
        let replicas = self.nodes().len().try_into()?;
        commands::create_topic(&self.cluster(member)?, name, partitions, replicas).await
    }

    async fn delete_topic(&mut self, member: NodeId, name: &str) -> Result<()> {
        self.cluster(member)?.partitions().delete_topic(name).await?;
        Ok(())
    }

    async fn run(&mut self, member: NodeId, action: &Action) -> Result<Vec<Loss>> {
        commands::run(&self.cluster(member)?, action).await
    }

    async fn replay(&mut self, member: NodeId, action: &Action, topic: Option<&str>) -> Result<()> {
        commands::replay(&self.cluster(member)?, action, topic).await
    }

    async fn reset(&mut self, node: NodeId) -> Result<()> {
        self.put(node, Volume::Data, &Image::default())
    }

    async fn salvage(&mut self, node: NodeId) -> Result<Vec<Loss>> {
        commands::salvage(&self.host(node)).await
    }

    async fn save_backup(&mut self, node: NodeId, is_stale: bool) -> Result<(Self::Backup, Entry)> {
        commands::save_backup(&self.cluster(node)?, is_stale).await
    }

    async fn restore(&mut self, node: NodeId, backup: &Self::Backup) -> Result<()> {
        commands::restore(&self.host(node), backup).await
    }

    async fn plan_recovery(&mut self, node: NodeId) -> Result<Entry> {
        commands::plan_recovery(&self.host(node)).await
    }

    async fn recover(&mut self, node: NodeId) -> Result<String> {
        let founding = commands::recover(&self.host(node)).await?;
        self.world.end_history();
        Ok(founding)
    }
}
