//! Cluster of `rivven-node` processes with the default settings of a profile.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use rivven_cluster::{Client, ClientConfig, NodeId, PeerAddr, Profile};
use rivven_node::harness::{Harness, HarnessOptions};
use rivven_transport::Carrier;
use tokio::time::sleep;
use xtask_scenarios::cluster_test::hosts::Network;
use xtask_support::usage;

use super::trial::STEP_LIMIT;

/// Number of nodes that found the cluster. Further ones join it.
pub(super) const FOUNDERS: u32 = 3;

/// Size of the disk of a host, which is in memory.
pub(super) const DISK_MB: u64 = 512;

/// Pause after a join, for each member. All members store its entries, here on the same processors.
const JOIN_PAUSE: Duration = Duration::from_millis(15);

/// Running nodes, killed on drop.
pub(super) struct Nodes {
    pub(super) harness: Harness,
    profile: Profile,
    carrier: Carrier,
    /// Addresses of the founders.
    seeds: Vec<PeerAddr>,
}

impl Nodes {
    /// Starts `count` nodes on loopback.
    pub(super) async fn start(binary: &Path, carrier: Carrier, count: u32) -> Result<Self> {
        ensure!(count >= FOUNDERS, "the smallest size is {FOUNDERS} members");
        let mut nodes = Self::found_for(
            carrier,
            Harness::prepare(HarnessOptions::new(binary))?,
            Profile::Lan,
        )
        .await?;
        nodes.grow(count, JOIN_PAUSE).await?;
        Ok(nodes)
    }

    /// Adds nodes to the founders until there are `count`. After each join, waits `pause` for each member.
    pub(super) async fn grow(&mut self, count: u32, pause: Duration) -> Result<()> {
        for id in FOUNDERS + 1..=count {
            let joined = self.join(id.into()).await;
            joined.with_context(|| format!("member {id} cannot join"))?;
            sleep(pause * id).await;
        }
        Ok(())
    }

    /// Starts the founders of a prepared harness, for clients over QUIC.
    pub(super) async fn found(harness: Harness, profile: Profile) -> Result<Self> {
        Self::found_for(Carrier::Quic, harness, profile).await
    }

    /// Starts the founders of a prepared harness.
    pub(super) async fn found_for(carrier: Carrier, harness: Harness, profile: Profile) -> Result<Self> {
        let mut nodes = Self {
            carrier,
            harness,
            profile,
            seeds: Vec::new(),
        };
        let ids = nodes.harness.ids();
        for id in &ids {
            nodes.launch(*id)?;
        }
        nodes
            .while_all_run(nodes.harness.wait_ready(&ids, STEP_LIMIT))
            .await?;
        nodes.leader().await?;
        Ok(nodes)
    }

    /// Prepares the founders, each on a host of `network`.
    pub(super) fn prepare_on(network: &Network, binary: &Path) -> Result<Harness> {
        Harness::prepare_on(Box::new(network.clone()), HarnessOptions::new(binary))
    }

    /// Adds a node, and waits until it is ready.
    pub(super) async fn join(&mut self, id: NodeId) -> Result<()> {
        self.certificate("node", &id.to_string())?;
        self.operate(&format!("member add {id}")).await?;
        self.harness.add(id)?;
        self.launch(id)?;
        self.harness.wait_ready(&[id], STEP_LIMIT).await
    }

    /// Starts a node without the short timeouts of the harness.
    fn launch(&mut self, id: NodeId) -> Result<()> {
        self.harness.configure(id, |config| {
            config.profile = self.profile;
            config.tcp_clients = (self.carrier == Carrier::Tcp).then_some(true);
            config.raft.founders = Some(FOUNDERS);
            config.raft.election_timeout_min_ms = None;
            config.raft.election_timeout_max_ms = None;
            config.gossip.protocol_period_ms = None;
            config.gossip.suspect_timeout_ms = None;
            if id <= FOUNDERS.into() {
                self.seeds.extend(config.raft.peers.iter().cloned());
                self.seeds.sort();
                self.seeds.dedup();
            }
            Ok(())
        })?;
        self.harness.node_mut(id)?.start()
    }

    /// Waits until all running nodes name the same Raft leader.
    pub(super) async fn leader(&self) -> Result<NodeId> {
        self.while_all_run(self.harness.wait_leader(STEP_LIMIT)).await
    }

    /// Result of `wait`, or an error as soon as the system reports that a node has ended by itself.
    async fn while_all_run<T>(&self, wait: impl Future<Output = Result<T>>) -> Result<T> {
        let has_memory = |process: &str| usage::status_of(process, "VmRSS:").is_some();
        let has_ended = |id: &NodeId| {
            let pid = self.harness.node(*id).ok().and_then(|node| node.pid());
            has_memory("self") && pid.is_some_and(|pid| !has_memory(&pid.to_string()))
        };
        let ended = async {
            loop {
                sleep(Duration::from_secs(1)).await;
                if let Some(id) = self.harness.ids().into_iter().find(has_ended) {
                    bail!(
                        "the process of node {id} has ended; its program is {}",
                        self.harness.binary().display()
                    );
                }
            }
        };
        tokio::select! {
            biased;
            result = wait => result,
            error = ended => error,
        }
    }

    /// Process ids of the running nodes.
    pub(super) fn pids(&self) -> Vec<u32> {
        let nodes = self.harness.ids().into_iter();
        nodes.filter_map(|id| self.harness.node(id).ok()?.pid()).collect()
    }

    /// Configuration of a client with the certificate of this number.
    pub(super) fn client_config(&self, certificate: u32) -> Result<ClientConfig> {
        let tls_dir = self.certificate("client", &format!("bench-{certificate}"))?;
        let mut config = ClientConfig::new(tls_dir, self.seeds.clone());
        config.carrier = self.carrier;
        Ok(config)
    }

    /// Connects a client as a program of its own does.
    pub(super) async fn connect(&self, certificate: u32) -> Result<Client> {
        Ok(Client::connect(self.client_config(certificate)?).await?)
    }

    /// Runs `rivven-node` as an operator, with the words of `command`.
    pub(super) async fn operate(&self, command: &str) -> Result<()> {
        let seeds: Vec<_> = self.seeds.iter().map(ToString::to_string).collect();
        let output = tokio::process::Command::new(self.harness.binary())
            .args(command.split(' '))
            .args(["--server", &seeds.join(","), "--tls-dir"])
            .arg(self.certificate("operator", "bench")?)
            .kill_on_drop(true)
            .output()
            .await?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`{command}` has failed: {said}");
        Ok(())
    }

    /// Directory of a certificate, which is issued at its first use.
    fn certificate(&self, role: &str, name: &str) -> Result<PathBuf> {
        let authority = self.harness.dir().join("tls");
        let dir = authority.join(format!("{role}-{name}"));
        if !dir.is_dir() {
            let mut issue = Command::new(self.harness.binary());
            issue.args(["cert", "issue", &format!("--{role}"), name, "--ca"]);
            let issued = issue.arg(authority).output()?;
            let said = String::from_utf8_lossy(&issued.stderr);
            ensure!(issued.status.success(), "cannot issue a certificate: {said}");
        }
        Ok(dir)
    }
}

/// A founder other than `leader`.
pub(super) const fn follower(leader: NodeId) -> NodeId {
    if leader == 1 { 2 } else { 1 }
}
