//! Servers on loopback: the nodes, or three members of etcd or ZooKeeper.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use rivven_admin::internal::ops;
use rivven_cluster::HealthState;
use rivven_node::harness::until;
use rivven_transport::TaskGroup;
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::{
    connection::Connection,
    nodes::Nodes,
    trial::{STEP_LIMIT, Trial},
};
use crate::bench::{
    peers::{
        etcd,
        reference::{Reference, free_ports},
    },
    process::Process,
};

/// Number of clients that share a certificate, and so its quotas.
pub(super) const CLIENTS_PER_CERTIFICATE: u32 = 500;

/// Running servers, killed on drop.
pub(super) enum Servers {
    Nodes(Box<Nodes>),
    Peer {
        reference: Box<Reference>,
        leader: SocketAddr,
        _dir: TempDir,
    },
}

impl Servers {
    /// Starts the system of `trial`, and waits for its leader. A peer has three members, whatever `members` is.
    pub(super) async fn start(trial: &Trial<'_>, members: u32) -> Result<Self> {
        let Some(peer) = trial.peer else {
            let nodes = Nodes::start(&trial.setup.binary, trial.setup.carrier, members).await?;
            return Ok(Self::Nodes(Box::new(nodes)));
        };
        let dir = tempfile::tempdir()?;
        let reference = peer.start(dir.path()).await?;
        Ok(Self::Peer {
            leader: reference.leader().await?,
            reference: Box::new(reference),
            _dir: dir,
        })
    }

    /// Starts three processes of `program`, which speak the protocol of the floor.
    pub(super) async fn bare_openraft(program: &Path, is_merged: bool) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let ports = free_ports::<1>()?.concat();
        let leader = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.first().copied().unwrap_or_default()));
        let mut reference = Reference::default();
        for id in 0..ports.len() {
            let file = dir.path().join(id.to_string());
            let mut args = vec![format!("--id={id}"), format!("--file={}", file.display())];
            args.extend(ports.iter().map(|port| format!("--port={port}")));
            args.extend(is_merged.then(|| "--merged".to_owned()));
            let process = Process::start_program(program, &args, &file.with_extension("log"))?;
            reference.processes.push(process);
        }
        let listens = async || {
            TcpStream::connect(leader)
                .await
                .map_err(|error| error.to_string())
        };
        until("openraft has a leader", STEP_LIMIT, listens).await?;
        reference.members.push(leader);
        Ok(Self::Peer {
            reference: Box::new(reference),
            leader,
            _dir: dir,
        })
    }

    /// Kills the leader with SIGKILL, and waits until there is another.
    pub(super) async fn replace_leader(&mut self, leader: u64) -> Result<()> {
        match self {
            Self::Nodes(nodes) => {
                nodes.harness.node_mut(leader)?.kill()?;
                nodes.leader().await.map(drop)
            }
            Self::Peer { reference, .. } => {
                let process = reference.processes.get_mut(usize::try_from(leader)?);
                process.context("there is no such member")?.kill()?;
                reference.leader().await.map(drop)
            }
        }
    }

    /// Current leader: the id of a node, or the index of a peer's member.
    pub(super) async fn leader(&self) -> Result<u64> {
        match self {
            Self::Nodes(nodes) => nodes.leader().await,
            Self::Peer { reference, .. } => {
                let leader = reference.leader().await?;
                let index = reference.members.iter().position(|member| *member == leader);
                Ok(index.context("the leader is no member")? as u64)
            }
        }
    }

    /// Fails if the nodes do not call themselves healthy, or if `leader` no longer leads.
    pub(super) async fn check_unharmed(&self, leader: u64) -> Result<()> {
        ensure!(self.leader().await? == leader, "the leader has changed");
        if let Self::Nodes(nodes) = self {
            let mut admin = nodes.harness.node(leader)?.client().with_timeout(STEP_LIMIT);
            let health = admin.send(ops::Health).await?;
            ensure!(
                health.state == HealthState::Healthy,
                "not healthy: {}",
                health.summary
            );
        }
        Ok(())
    }

    /// Version of a peer, or the program of the nodes.
    pub(super) async fn version(&self) -> Result<String> {
        match self {
            Self::Nodes(nodes) => Ok(nodes.harness.binary().display().to_string()),
            Self::Peer { reference, .. } => reference.version().await,
        }
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        match self {
            Self::Nodes(nodes) => nodes.pids(),
            Self::Peer { reference, .. } => reference.processes.iter().map(Process::id).collect(),
        }
    }

    /// Connects a client to the nodes, with the certificate of this number, or to the leader of etcd.
    pub(super) async fn connect(&self, certificate: u32, tasks: &TaskGroup) -> Result<Connection> {
        Ok(match self {
            Self::Nodes(nodes) => {
                let client = nodes.connect(certificate).await?;
                Connection::Nodes(Box::new(client))
            }
            Self::Peer { leader, .. } => Connection::Etcd(etcd::Client::connect(*leader, tasks).await?),
        })
    }

    /// Connects `count` clients, each with a certificate of its own.
    pub(super) async fn connect_all(&self, count: u32, tasks: &TaskGroup) -> Result<Vec<Connection>> {
        try_join_all((0..count).map(|certificate| self.connect(certificate, tasks))).await
    }
}
