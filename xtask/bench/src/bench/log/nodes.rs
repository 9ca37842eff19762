//! Three node processes, and one client of them.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rivven_cluster::{Client, ClientConfig, ClusterConfig, NodeId};
use rivven_log::{LogClient, PartitionLog};
use rivven_transport::{CallCtx, Method};
use tempfile::TempDir;
use xtask_support::usage;

use super::{
    node::{AskStats, Create, Stats, TOPIC, TakeOver},
    setup::Setup,
    timing::{STEP_LIMIT, eventually},
};
use crate::bench::process::Process;

/// Running nodes, killed on drop.
pub(super) struct Nodes {
    pub(super) client: Client,
    processes: BTreeMap<NodeId, Process>,
    partitions: usize,
    /// Arguments of every process.
    args: Vec<String>,
    _dir: TempDir,
}

impl Nodes {
    /// Starts a cluster without topics, and waits until it takes a write.
    pub(super) async fn start(setup: &Setup) -> Result<Self> {
        Self::start_with(setup, &[]).await
    }

    /// The same with further `flags` for the processes.
    pub(super) async fn start_with(setup: &Setup, flags: &[&str]) -> Result<Self> {
        let dir = tempfile::tempdir_in(&setup.dir)?;
        let mut args = vec![
            format!("--dir={}", dir.path().display()),
            format!("--upkeep-ms={}", setup.sizes.upkeep_interval.as_millis()),
        ];
        args.extend(flags.iter().map(ToString::to_string));
        let mut processes = BTreeMap::new();
        for config in ClusterConfig::dev_cluster(dir.path(), 3)? {
            processes.insert(config.node_id, launch(&args, config.node_id).await?);
        }
        let mut config = ClientConfig::dev(dir.path())?;
        config.carrier = setup.carrier;
        let client = Client::connect(config).await?;
        eventually(async || Ok(client.kv().put("started", "").await?)).await?;
        Ok(Self {
            client,
            processes,
            partitions: 0,
            args,
            _dir: dir,
        })
    }

    /// Creates the topic, and waits until all its replicas are in sync.
    pub(super) async fn create(&mut self, partitions: u32) -> Result<()> {
        eventually(async || self.call::<Create>(1, &partitions).await).await?;
        self.partitions = usize::try_from(partitions)?;
        self.wait_whole().await
    }

    /// Sends SIGKILL to a node. Its process is returned, and may not have ended yet.
    pub(super) fn kill(&mut self, node: NodeId) -> Result<Process> {
        let mut process = self.processes.remove(&node).context("the node does not run")?;
        process.kill()?;
        Ok(process)
    }

    /// Starts a killed node. Returns when it has opened its replicas and listens.
    pub(super) async fn restart(&mut self, node: NodeId) -> Result<()> {
        let process = launch(&self.args, node).await?;
        self.processes.insert(node, process);
        Ok(())
    }

    /// New producer of a partition.
    pub(super) async fn partition(&self, number: u32) -> Result<PartitionLog> {
        let client = LogClient::from(&self.client).with_timeout(STEP_LIMIT);
        Ok(client.partition(TOPIC, number).await?)
    }

    /// Producers of all partitions, whose batches share calls.
    pub(super) async fn partitions(&self) -> Result<Vec<PartitionLog>> {
        Ok(LogClient::from(&self.client)
            .with_timeout(STEP_LIMIT)
            .partitions(TOPIC)
            .await?)
    }

    pub(super) async fn make_raft_leader(&self, node: NodeId) -> Result<()> {
        eventually(async || self.call::<TakeOver>(node, &()).await).await
    }

    /// Waits until each node knows that all replicas are in sync.
    pub(super) async fn wait_whole(&self) -> Result<()> {
        eventually(async || self.check_whole().await).await
    }

    /// Fails unless each node knows that all replicas are in sync.
    pub(super) async fn check_whole(&self) -> Result<()> {
        self.check_all("in sync", |stats| stats.whole).await
    }

    /// Waits until each replica knows that all of its records are committed.
    pub(super) async fn wait_settled(&self) -> Result<()> {
        eventually(async || self.check_all("settled", |stats| stats.settled).await).await
    }

    /// Bytes that the running nodes have read from their disks for followers.
    pub(super) async fn catch_up_bytes(&self) -> Result<u64> {
        let mut bytes = 0;
        for node in self.processes.keys() {
            bytes += self.call::<AskStats>(*node, &()).await?.catch_up_bytes;
        }
        Ok(bytes)
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.processes.values().map(Process::id).collect()
    }

    /// Resident memory of the largest node in MiB, without the program's file. NaN if the system does not report it.
    pub(super) fn memory_mib(&self) -> f64 {
        let own = |id: u32| usage::status_of(&id.to_string(), "RssAnon:");
        let kib = self.pids().into_iter().filter_map(own).max();
        kib.map_or(f64::NAN, |kib| kib as f64 / 1024.0)
    }

    async fn check_all(&self, state: &str, count: fn(Stats) -> usize) -> Result<()> {
        for node in self.processes.keys() {
            let count = count(self.call::<AskStats>(*node, &()).await?);
            ensure!(
                count == self.partitions,
                "only {count} partitions are {state} at node {node}"
            );
        }
        Ok(())
    }

    async fn call<M: Method>(&self, node: NodeId, request: &M::Request) -> Result<M::Response> {
        let ctx = CallCtx::timeout(Duration::from_secs(30));
        Ok(self.client.call::<M>(node, request, ctx).await?)
    }
}

async fn launch(args: &[String], node: NodeId) -> Result<Process> {
    let args = [args, &[format!("--node={node}")]].concat();
    let (process, line) = Process::start("bench-log-node", &args).await?;
    ensure!(
        line.trim() == "ready",
        "node {node} has not started; its message is above"
    );
    Ok(process)
}
