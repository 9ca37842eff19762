//! The nodes or etcd, with the operations of an operator. Members of both are numbered from 1.

use std::{net::SocketAddr, os::unix::fs::symlink};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_admin::internal::StatusBody;
use rivven_cluster::{KvTxn, NodeId, Profile, keys::KvOp};
use rivven_node::harness::{Harness, HarnessOptions, STOP_GRACE, until};
use tempfile::TempDir;
use xtask_scenarios::cluster_test::state_releases::Release;

use super::{
    caller::TOPIC,
    messages::{Load, Target, Write},
};
use crate::bench::{
    peers::{
        etcd::{self, Message},
        installed::Installed,
        reference::Reference,
    },
    process::Process,
    scale::{
        nodes::Nodes,
        servers::CLIENTS_PER_CERTIFICATE,
        trial::{Build, STEP_LIMIT, Trial},
    },
};

/// Value of each key of a large state.
const LARGE_VALUE: Bytes = Bytes::from_static(&[7; 1_000]);

/// Number of keys of a transaction that fills the state, and number of such transactions in flight.
const BATCH: u32 = 125;
const FILLERS: usize = 4;

/// Running servers, killed on drop.
pub(super) enum Cluster {
    Nodes(Box<Nodes>),
    Etcd { members: Box<Reference>, dir: TempDir },
}

impl Cluster {
    /// Starts three nodes that serve `load`.
    pub(super) async fn of_nodes(trial: &Trial<'_>, build: &Build, load: Load) -> Result<Self> {
        let mut harness = Harness::prepare(HarnessOptions::new(&build.node))?;
        // `rivven-node` has no states, so `xtask` under the name of a release runs those nodes.
        let with_states = Release::First.program(harness.dir());
        symlink(&build.xtask, &with_states)?;
        for id in harness.ids() {
            if load.write == Write::Command {
                harness.node_mut(id)?.set_binary(&with_states);
            }
            // The service of records also serves groups.
            if load.write == Write::Append || load.holds_locks {
                harness.configure(id, |config| {
                    config.records.enabled = Some(true);
                    Ok(())
                })?;
            }
        }
        let nodes = Nodes::found_for(trial.setup.carrier, harness, Profile::Lan).await?;
        if load.write == Write::Append {
            let replicas = "--replication-factor 3 --set min-in-sync-replicas=2";
            let create = format!("topic create {TOPIC} --partitions 6 {replicas}");
            nodes.operate(&create).await?;
        }
        Ok(Self::Nodes(Box::new(nodes)))
    }

    pub(super) async fn of_etcd(etcd: &Installed) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let members = Box::new(etcd::start(dir.path(), &etcd.path, etcd.has_tls)?);
        members.leader().await?;
        Ok(Self::Etcd { members, dir })
    }

    /// Waits until `member` is safe to stop. etcd has no such step, and hands over its leadership at SIGTERM.
    pub(super) async fn drain(&self, member: NodeId) -> Result<()> {
        match self {
            Self::Nodes(nodes) => nodes.operate(&format!("node drain {member} --wait")).await,
            Self::Etcd { .. } => Ok(()),
        }
    }

    /// Sends SIGTERM, and waits for the end of the process.
    pub(super) async fn stop(&mut self, member: NodeId) -> Result<()> {
        match self {
            Self::Nodes(nodes) => {
                let node = nodes.harness.node_mut(member)?;
                node.terminate(STOP_GRACE).await.map(drop)
            }
            Self::Etcd { members, .. } => process(members, member)?.terminate(STOP_GRACE).await,
        }
    }

    pub(super) fn kill(&mut self, member: NodeId) -> Result<()> {
        match self {
            Self::Nodes(nodes) => nodes.harness.node_mut(member)?.kill().map(drop),
            Self::Etcd { members, .. } => process(members, member)?.kill(),
        }
    }

    /// Starts a member that was stopped or killed, and waits until it is ready.
    pub(super) async fn start(&mut self, member: NodeId) -> Result<()> {
        match self {
            Self::Nodes(nodes) => {
                nodes.harness.node_mut(member)?.start()?;
                nodes.harness.wait_ready(&[member], STEP_LIMIT).await
            }
            Self::Etcd { members, .. } => {
                process(members, member)?.start_again().await?;
                let address = address(members, member)?;
                until("etcd is healthy", STEP_LIMIT, || members.etcd_health(address)).await
            }
        }
    }

    /// Writes `count` keys with values of 1,000 bytes.
    pub(super) async fn fill(&self, trial: &Trial<'_>, count: u32) -> Result<()> {
        let batches = stream::iter(0..count.div_ceil(BATCH)).map(|batch| {
            let numbers = (batch * BATCH..count).take(BATCH as usize);
            numbers.map(|number| format!("large/{number:07}"))
        });
        match self {
            Self::Nodes(nodes) => {
                nodes.operate("settings set client-keys 10000000").await?;
                nodes.operate("settings set client-bytes 4000000000").await?;
                let client = nodes.connect(0).await?;
                let kv = client.kv().with_timeout(STEP_LIMIT);
                let written = batches.map(|keys| {
                    let puts = keys.map(|key| KvOp::put(key, LARGE_VALUE));
                    kv.txn(puts.fold(KvTxn::new(), KvTxn::then))
                });
                let written = written.buffer_unordered(FILLERS).map_ok(drop);
                written.try_collect::<()>().await?;
                client.shutdown().await;
                Ok(())
            }
            Self::Etcd { members, .. } => {
                let stream = members.connect(members.leader().await?).await?;
                let client = etcd::Client::with(stream, &trial.tasks).await?;
                let written = batches.map(|keys| {
                    let txn = keys.fold(Message::default(), |txn, key| txn.then_put(&key, &LARGE_VALUE));
                    client.clone().call("etcdserverpb.KV/Txn", txn)
                });
                written.buffer_unordered(FILLERS).try_collect().await
            }
        }
    }

    /// Addresses and certificates for this number of clients.
    pub(super) fn target(&self, clients: u32) -> Result<Target> {
        match self {
            Self::Nodes(nodes) => {
                let config = nodes.client_config(0)?;
                let certificates = (0..clients.div_ceil(CLIENTS_PER_CERTIFICATE))
                    .map(|number| Ok(nodes.client_config(number)?.tls_dir));
                Ok(Target::Nodes {
                    seeds: config.nodes.iter().map(ToString::to_string).collect(),
                    carrier: config.carrier.to_string(),
                    certificates: certificates.collect::<Result<_>>()?,
                })
            }
            Self::Etcd { members, dir } => Ok(Target::Etcd {
                members: members.members.clone(),
                tls_dir: members.tls.is_some().then(|| dir.path().to_owned()),
            }),
        }
    }

    pub(super) async fn leader(&self) -> Result<NodeId> {
        match self {
            Self::Nodes(nodes) => status(nodes).await?.controller.context("there is no leader"),
            Self::Etcd { members, .. } => {
                let leader = members.leader().await?;
                let found = (1..).zip(&members.members).find(|(_, member)| **member == leader);
                Ok(found.context("the leader is no member")?.0)
            }
        }
    }

    /// Raft term of the nodes.
    pub(super) async fn term(&self) -> Result<Option<u64>> {
        match self {
            Self::Nodes(nodes) => Ok(Some(status(nodes).await?.term)),
            Self::Etcd { .. } => Ok(None),
        }
    }

    pub(super) fn nodes(&mut self) -> Result<&mut Nodes> {
        match self {
            Self::Nodes(nodes) => Ok(nodes),
            Self::Etcd { .. } => bail!("etcd is not measured in this row"),
        }
    }
}

/// Status of one running node, once it knows a leader. Asking all of 128 members would disturb them.
pub(super) async fn status(nodes: &Nodes) -> Result<StatusBody> {
    let asked = *nodes.harness.running().first().context("no node runs")?;
    until("a node knows the leader", STEP_LIMIT, || async move {
        match nodes.harness.status(asked).await {
            Ok(status) if status.controller.is_some() => Ok(status),
            Ok(status) => Err(format!("none in term {}", status.term)),
            Err(error) => Err(error.to_string()),
        }
    })
    .await
}

fn process(etcd: &mut Reference, member: NodeId) -> Result<&mut Process> {
    let process = etcd.processes.get_mut(usize::try_from(member - 1)?);
    process.context("there is no such member")
}

fn address(etcd: &Reference, member: NodeId) -> Result<SocketAddr> {
    let address = etcd.members.get(usize::try_from(member - 1)?);
    address.copied().context("there is no such member")
}
