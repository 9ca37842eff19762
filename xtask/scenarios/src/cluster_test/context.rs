//! State of a running scenario: the cluster, seeded random numbers, and the collected measurements.

use rivven_admin::internal::{CreateTopicBody, Json, ops};
use rivven_types::internal::SplitMix64;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use rivven_cluster::NodeId;
use rivven_node::{
    client::ReadLevel,
    harness::{Harness, History, Load, LoadOptions, Outcome, until},
};

use super::{
    facts::Facts,
    hosts::{Host, Network},
};

/// Time limit of each step.
pub(super) const STEP_LIMIT: Duration = Duration::from_secs(30);
/// Number of acknowledged writes that must follow a fault, and its end.
const WRITES_AFTER: u64 = 100;
/// Minimum number of acknowledged writes per second of load. A scenario with fewer fails.
const TRAFFIC_FLOOR_PER_SECOND: u64 = 50;
/// Name and size of the topic that scenarios create.
pub(super) const TOPIC: &str = "orders";
pub(super) const PARTITIONS: u32 = 12;

/// Waits until the cluster has acknowledged [`WRITES_AFTER`] further writes.
pub(super) async fn writes_go_on(load: &Load) -> anyhow::Result<()> {
    load.wait_acknowledged(WRITES_AFTER, STEP_LIMIT).await
}

/// Options of the command line that scenarios read. Each becomes the field of [`Context`] with the same name.
pub(super) struct Options {
    pub(super) rounds: u32,
    pub(super) duration: Option<Duration>,
    pub(super) mistakes: Vec<String>,
    pub(super) keeps_files: bool,
    pub(super) profile: Option<&'static str>,
}

/// State of a running scenario.
pub(super) struct Context<'a> {
    pub(super) harness: Harness,
    network: Option<Network>,
    /// Program of this release. The harness may start with that of an earlier one.
    pub(super) binary: PathBuf,
    /// Directory of the workspace.
    pub(super) root: &'a Path,
    pub(super) rounds: u32,
    pub(super) facts: &'a mut Facts,
    /// Value of `--duration`.
    pub(super) duration: Option<Duration>,
    /// Values of `--mistake`.
    pub(super) mistakes: Vec<String>,
    /// Value of `--keep`.
    pub(super) keeps_files: bool,
    /// Cargo profile of [`Self::binary`], if this command has built it with optimisation.
    pub(super) profile: Option<&'static str>,
    /// Codes of findings that may remain in a cluster that counts as healed.
    pub(super) tolerated_findings: &'static [&'static str],
    pub(super) seed: u64,
    random: SplitMix64,
}

impl<'a> Context<'a> {
    /// Makes all nodes run this program under the file name `name`, from their next start on.
    pub(super) fn install(&mut self, name: &str) -> anyhow::Result<()> {
        let link = self.harness.dir().join(name);
        std::os::unix::fs::symlink(std::env::current_exe()?, &link)?;
        for node in self.harness.ids() {
            self.harness.node_mut(node)?.set_binary(&link);
        }
        Ok(())
    }

    /// Creates the state. `network` connects the machines of `harness`; `None` if they use loopback.
    pub(super) fn new(
        (harness, network): (Harness, Option<Network>),
        (root, binary): (&'a Path, &Path),
        options: Options,
        seed: u64,
        facts: &'a mut Facts,
    ) -> Self {
        Self {
            harness,
            network,
            binary: binary.to_owned(),
            root,
            rounds: options.rounds,
            facts,
            duration: options.duration,
            mistakes: options.mistakes,
            keeps_files: options.keeps_files,
            profile: options.profile,
            tolerated_findings: &[],
            seed,
            random: SplitMix64(seed),
        }
    }

    /// Network between the hosts.
    pub(super) fn network(&self) -> anyhow::Result<&Network> {
        self.network.as_ref().context("there are no hosts on loopback")
    }

    /// Host of node `id`.
    pub(super) fn host(&self, id: NodeId) -> anyhow::Result<Arc<Host>> {
        self.network()?.host(&format!("node-{id}"))
    }

    /// Ends every node, and copies the data that would be deleted with the hosts.
    pub(super) fn keep(&mut self) -> anyhow::Result<()> {
        self.harness.kill_all()?;
        match &self.network {
            Some(network) => network.save_data(self.harness.dir()),
            None => Ok(()),
        }
    }

    /// Two nodes other than `one`; the seed determines the first one.
    pub(super) fn two_others(&mut self, one: NodeId) -> anyhow::Result<(NodeId, NodeId)> {
        let mut others = self.harness.ids();
        others.retain(|id| *id != one);
        let chosen = self.choose(others.len() as u64);
        others.rotate_left(usize::try_from(chosen)?);
        match others[..] {
            [first, second, ..] => Ok((first, second)),
            _ => anyhow::bail!("there are fewer than three nodes"),
        }
    }

    /// Random number below `limit`, which depends on the seed.
    pub(super) fn choose(&mut self, limit: u64) -> u64 {
        self.random.below(limit)
    }

    /// Starts all nodes, waits until they are ready, and returns the leader.
    pub(super) async fn formed(&mut self) -> anyhow::Result<NodeId> {
        self.harness.start_all()?;
        let ids = self.harness.ids();
        self.harness.wait_ready(&ids, STEP_LIMIT).await?;
        self.harness.wait_leader(STEP_LIMIT).await
    }

    /// Requests a transfer of the Raft leadership to `node` until it is the leader.
    pub(super) async fn make_leader(&self, node: NodeId) -> anyhow::Result<()> {
        let harness = &self.harness;
        let what = format!("node {node} leads");
        until(&what, STEP_LIMIT, || async {
            let leader = harness.wait_leader(STEP_LIMIT).await.map_err(|e| e.to_string())?;
            if leader == node {
                return Ok(());
            }
            let mut client = harness.client(leader).map_err(|e| e.to_string())?;
            let asked = client.send(ops::TransferLeader { to: Some(node) }).await;
            Err(asked.map_or_else(|e| e.to_string(), |_| format!("node {leader} was asked")))
        })
        .await
    }

    /// Creates the topic of the scenario and waits until each partition has a leader.
    pub(super) async fn create_topic(&mut self) -> anyhow::Result<()> {
        let asked = self.harness.wait_leader(STEP_LIMIT).await?;
        let topic = CreateTopicBody {
            name: TOPIC.into(),
            partitions: PARTITIONS,
            replication_factor: Some(3),
            ..Default::default()
        };
        self.harness
            .node(asked)?
            .client()
            .send(ops::CreateTopic {
                body: Json::new(&topic),
            })
            .await?;
        let partitions = usize::try_from(PARTITIONS)?;
        self.harness
            .wait_partition_leaders(asked, partitions, &[], STEP_LIMIT)
            .await?;
        Ok(())
    }

    /// Starts the cluster and writers on every node. Returns the leader and the load.
    pub(super) async fn under_load(&mut self) -> anyhow::Result<(NodeId, Load)> {
        let leader = self.formed().await?;
        let load = self.load("load")?;
        self.traffic(&load).await?;
        Ok((leader, load))
    }

    /// Starts writers on every node.
    pub(super) fn load(&self, name: &str) -> anyhow::Result<Load> {
        let mut options = LoadOptions::new(name);
        options.pause = Duration::from_millis(5);
        Load::start(&self.harness, &options)
    }

    /// Lets the load run for the configured time, and checks that it has written enough.
    pub(super) async fn traffic(&self, load: &Load) -> anyhow::Result<()> {
        let duration = self.duration.unwrap_or(Duration::from_secs(1));
        tokio::time::sleep(duration).await;
        load.wait_acknowledged(TRAFFIC_FLOOR_PER_SECOND * duration.as_secs(), STEP_LIMIT)
            .await
    }

    /// Cuts the power of all hosts at the same time, and starts their nodes again.
    pub(super) fn power_cut(&mut self) -> anyhow::Result<()> {
        self.harness.kill_all()?;
        for id in self.harness.ids() {
            self.host(id)?.disk.lose_unsynced()?;
        }
        self.harness.start_all()
    }

    /// Restarts a node, whether or not it still runs. Returns the length of its log before the restart.
    pub(super) fn restart(&mut self, id: NodeId) -> anyhow::Result<usize> {
        let node = self.harness.node_mut(id)?;
        if node.is_running() {
            node.kill()?;
        }
        let before = node.log_text()?.len();
        node.start()?;
        Ok(before)
    }

    /// Restarts a node like [`Self::restart`], and waits until it has logged `text`.
    pub(super) async fn restart_until_it_says(&mut self, id: NodeId, text: &str) -> anyhow::Result<()> {
        let before = self.restart(id)?;
        let node = self.harness.node(id)?;
        until(&format!("node {id} says {text}"), STEP_LIMIT, || async move {
            let log = node.log_text().map_err(|e| e.to_string())?;
            let new = log.get(before..).unwrap_or_default();
            new.contains(text).then_some(()).ok_or_else(|| new.to_owned())
        })
        .await
    }

    /// Waits until the status of a node contains the problem `code`.
    pub(super) async fn problem(&self, node: NodeId, code: &str) -> anyhow::Result<()> {
        until(&format!("node {node} says {code}"), STEP_LIMIT, || async move {
            let status = self.harness.status(node).await.map_err(|e| e.to_string())?;
            let named = status.problems.iter().any(|problem| problem.code == code);
            named
                .then_some(())
                .ok_or_else(|| format!("{:?}", status.problems))
        })
        .await
    }

    /// Ends the load, checks that every node has all acknowledged writes, and stops all nodes cleanly.
    pub(super) async fn finish(&mut self, load: Load) -> anyhow::Result<()> {
        let history = load.stop().await?;
        self.verify(&history).await?;
        self.harness.stop_all().await
    }

    /// Checks that every node has all acknowledged writes, in its own copy of the data.
    pub(super) async fn verify(&mut self, history: &History) -> anyhow::Result<()> {
        let leader = self.harness.wait_leader(STEP_LIMIT).await?;
        let index = self.harness.status(leader).await?.commit_index;
        let mut lost = 0;
        for id in self.harness.ids() {
            self.harness.wait_applied(id, index, STEP_LIMIT).await?;
            lost += history.verify(&self.harness, id, ReadLevel::Stale).await?.lost();
        }
        self.facts
            .count("acknowledged", history.count(Outcome::Acknowledged));
        self.facts.count("unknown", history.count(Outcome::Unknown));
        self.facts.count("failed", history.count(Outcome::Failed));
        self.facts.count("retried", history.retried());
        self.facts.count("lost", lost);
        anyhow::ensure!(lost == 0, "{lost} acknowledged writes are lost or altered");
        Ok(())
    }

    /// Records a count, and fails if it is below the minimum that the scenario needs to be meaningful.
    pub(super) fn floor(&mut self, what: &'static str, seen: usize, least: usize) -> anyhow::Result<()> {
        self.facts.floor(what, seen, least)
    }
}
