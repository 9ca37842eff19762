//! Group of three nodes, and a client for the load.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use rivven_raft::{Client, NodeId, PeerAddr, keys::KvStore};
use rivven_transport::{
    BootEpoch, CallCtx, CallError, InstanceId, LocalIdentity, QuicTransport, Transport,
    identity::{
        CertificateAuthority, CertificateName, Label, NodeIdentity, Subject, Validity, write_cluster,
    },
};
use tokio::time::{Instant, sleep};

use super::node::{AskStats, Stats, TakeOver};
use crate::bench::process::Process;

/// Number of nodes.
pub(super) const NODES: NodeId = 3;

/// Time limit for the first answer after a start.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Settings of the nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    /// Number of worker threads per node.
    pub(super) threads: usize,
    pub(super) lease_reads: bool,
    /// Node with a slow disk, and the duration of its syncs.
    pub(super) slow: Option<(NodeId, Duration)>,
}

/// Three node processes, and a client of them.
#[derive(Debug)]
pub(super) struct Group {
    dir: PathBuf,
    ports: Vec<u16>,
    shape: Shape,
    nodes: BTreeMap<NodeId, Process>,
    pub(super) client: Client<KvStore>,
    transport: Transport,
}

/// Resources that the nodes have used so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) cpu: Duration,
    pub(super) syncs: u64,
}

impl Group {
    /// Starts the nodes with files in `dir`.
    pub(super) async fn start(dir: &Path, shape: Shape) -> Result<Self> {
        let tls = dir.join("tls");
        write_cluster(&tls, &(1..=NODES).collect::<Vec<_>>())?;
        let transport = outside(&tls)?;
        // The ports are free at this moment, and are unlikely to be taken by another process before the nodes start.
        let sockets = (0..NODES).map(|_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)));
        let sockets = sockets.collect::<Result<Vec<_>, _>>()?;
        let ports = sockets.iter().map(|socket| Ok(socket.local_addr()?.port()));
        let ports = ports.collect::<Result<Vec<_>>>()?;
        drop(sockets);
        let members: BTreeMap<NodeId, PeerAddr> = (1..)
            .zip(&ports)
            .map(|(node, port)| (node, SocketAddr::from((Ipv4Addr::LOCALHOST, *port)).into()))
            .collect();
        let client = Client::over(transport.clone(), members);
        let mut group = Self {
            dir: dir.to_path_buf(),
            ports,
            shape,
            nodes: BTreeMap::new(),
            client,
            transport,
        };
        // The first node initialises the group, so it is started last.
        for node in (1..=NODES).rev() {
            group.run(node).await?;
        }
        group.ready().await?;
        Ok(group)
    }

    /// Starts or restarts a node.
    pub(super) async fn run(&mut self, node: NodeId) -> Result<()> {
        let mut args = vec![
            "--dir".to_owned(),
            self.dir.display().to_string(),
            "--node".to_owned(),
            node.to_string(),
            "--threads".to_owned(),
            self.shape.threads.to_string(),
        ];
        for port in &self.ports {
            args.extend(["--port".to_owned(), port.to_string()]);
        }
        if self.shape.lease_reads {
            args.push("--lease-reads".to_owned());
        }
        if let Some((_, sync)) = self.shape.slow.filter(|(slow, _)| *slow == node) {
            args.extend(["--sync-takes-us".to_owned(), sync.as_micros().to_string()]);
        }
        let (process, line) = Process::start("bench-raft-node", &args).await?;
        anyhow::ensure!(
            line.trim() == "ready",
            "node {node} did not start; its message is above"
        );
        self.nodes.insert(node, process);
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub(super) fn kill(&mut self, node: NodeId) -> Result<Process> {
        let mut process = self.nodes.remove(&node).context("no such node runs")?;
        process.kill()?;
        Ok(process)
    }

    /// Waits until the group accepts writes.
    async fn ready(&self) -> Result<()> {
        let options = rivven_raft::sessions::ProposeOptions::within(START_TIMEOUT);
        let put = rivven_raft::keys::KvCommand::put("ready", "yes");
        self.client.propose_with(put, options).await?;
        Ok(())
    }

    /// Makes `node` the leader.
    pub(super) async fn lead(&self, node: NodeId) -> Result<()> {
        let until = Instant::now() + START_TIMEOUT;
        // On a busy machine other nodes may be elected first. The measurements start after this.
        while let Err(error) = self
            .transport
            .call::<TakeOver>(node, &(), CallCtx::until(until))
            .await
        {
            if Instant::now() >= until {
                return Err(error.into());
            }
            sleep(Duration::from_millis(20)).await;
        }
        // The client learns about the new leader with its first write.
        self.ready().await
    }

    /// Waits until every node has applied the current state of the leader.
    pub(super) async fn settled(&self) -> Result<()> {
        self.ready().await?;
        let settled = async {
            let leader = self.client.leader().unwrap_or(1);
            let target = self.stats(leader).await?.applied;
            for node in 1..=NODES {
                while self.stats(node).await?.applied < target {
                    sleep(Duration::from_millis(20)).await;
                }
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(START_TIMEOUT, settled).await?
    }

    async fn stats(&self, node: NodeId) -> Result<Stats> {
        let until = Instant::now() + START_TIMEOUT;
        loop {
            let ctx = CallCtx::timeout(START_TIMEOUT);
            match self.transport.call::<AskStats>(node, &(), ctx).await {
                // After a restart, the first call on the old connection fails. Repeating the request is harmless.
                Err(CallError::MaybeExecuted { .. } | CallError::NotSent { .. })
                    if Instant::now() < until =>
                {
                    sleep(Duration::from_millis(5)).await;
                }
                answer => return Ok(answer?),
            }
        }
    }

    /// Resources that all nodes have used so far.
    pub(super) async fn usage(&self) -> Result<Usage> {
        let mut usage = Usage::default();
        for (node, process) in &self.nodes {
            usage.syncs += self.stats(*node).await?.syncs;
            usage.cpu += process.cpu().unwrap_or_default();
        }
        Ok(usage)
    }

    /// Closes the client. The nodes are killed when their handles are dropped.
    pub(super) async fn stop(self) {
        self.transport.shutdown(Duration::from_millis(100)).await;
    }
}

/// Transport of a client, with a certificate of its own.
fn outside(tls: &Path) -> Result<Transport> {
    let ca = std::fs::read_to_string(tls.join("ca.pem"))?;
    let key = std::fs::read_to_string(tls.join("ca.key"))?;
    let authority = CertificateAuthority::from_pem(&ca, &key)?;
    let name = CertificateName {
        cluster: authority.cluster(),
        subject: Subject::Client(Label::new("bench")?),
    };
    let issued = authority.issue_as(name, Validity::from_now(Duration::from_hours(24)))?;
    let identity = NodeIdentity::from_pem(&ca, issued.cert_pem(), issued.key_pem())?;
    let local = LocalIdentity {
        cluster: identity.cluster(),
        node: identity.node(),
        instance: InstanceId::from_bytes([9; 16]),
        boot_epoch: BootEpoch(1),
    };
    Ok(QuicTransport::builder(identity, local).start()?)
}
