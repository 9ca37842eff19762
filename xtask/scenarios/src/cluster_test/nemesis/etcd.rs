//! etcd with default settings, on the same hosts and disks as the nodes, so that it meets the same faults.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::Arc,
};

use anyhow::Context as _;
use futures_util::future::select_ok;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rivven_cluster::NodeId;
use rivven_node::harness::{Machine as _, until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::probes::{Attempt, REQUEST_LIMIT};
use crate::cluster_test::{
    context::STEP_LIMIT,
    hosts::{Host, Network},
};

const CLIENT_PORT: u16 = 2379;

/// Members of etcd, by the id of the node on the same host. They are killed on drop.
#[derive(Debug)]
pub struct Etcd {
    program: PathBuf,
    hosts: BTreeMap<NodeId, Arc<Host>>,
    running: BTreeMap<NodeId, Child>,
}

impl Etcd {
    /// Starts a member on the host of each node of `ids`.
    pub fn start_all(network: &Network, ids: &[NodeId], program: PathBuf) -> anyhow::Result<Self> {
        let hosts = ids
            .iter()
            .map(|id| Ok((*id, network.host(&format!("node-{id}"))?)));
        let mut etcd = Self {
            program,
            hosts: hosts.collect::<anyhow::Result<_>>()?,
            running: BTreeMap::new(),
        };
        for id in ids {
            etcd.start(*id)?;
        }
        Ok(etcd)
    }

    pub(super) fn start(&mut self, id: NodeId) -> anyhow::Result<()> {
        let host = self.hosts.get(&id).context("there is no such member")?;
        let peer = |host: &Host| format!("http://{}:2380", host.name());
        let members = self.hosts.iter().map(|(id, host)| format!("{id}={}", peer(host)));
        let client = format!("http://{}:{CLIENT_PORT}", Ipv4Addr::LOCALHOST);
        let mut command = Command::new(&self.program);
        command
            .args(["--name", &id.to_string(), "--data-dir"])
            .arg(host.disk.path().join("etcd"))
            .args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ])
            .args(["--listen-peer-urls", "http://0.0.0.0:2380"])
            .args(["--initial-advertise-peer-urls", &peer(host)])
            .args(["--initial-cluster", &members.collect::<Vec<_>>().join(",")])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        self.running.insert(id, host.spawn(&mut command)?);
        Ok(())
    }

    pub(super) fn signal(&mut self, id: NodeId, signal: Signal) -> anyhow::Result<()> {
        let member = self.running.get_mut(&id).context("there is no such member")?;
        kill(Pid::from_raw(i32::try_from(member.id())?), signal)?;
        if signal == Signal::SIGKILL {
            member.wait()?;
            self.running.remove(&id);
        }
        Ok(())
    }

    /// Process id of a member.
    pub(super) fn pid(&self, id: NodeId) -> anyhow::Result<u32> {
        Ok(self.running.get(&id).context("there is no such member")?.id())
    }

    /// Kills all members.
    pub(super) fn kill_all(&mut self) {
        for (_, mut member) in std::mem::take(&mut self.running) {
            let _ = member.kill();
            let _ = member.wait();
        }
    }

    /// Starts all members with empty data directories.
    pub(super) fn start_empty(&mut self) -> anyhow::Result<()> {
        for (id, host) in self.hosts.clone() {
            std::fs::remove_dir_all(host.disk.path().join("etcd"))?;
            self.start(id)?;
        }
        Ok(())
    }

    /// Waits until every member accepts a write, and returns the leader.
    pub async fn healed(&self) -> anyhow::Result<NodeId> {
        until("etcd heals", 2 * STEP_LIMIT, || async {
            let mut leader = Err("no member leads".to_owned());
            for id in self.hosts.keys() {
                self.put(&[*id], 3).await?;
                let metrics = self.request(*id, "GET /metrics", "").await?;
                if metrics.contains("\netcd_server_is_leader 1") {
                    leader = Ok(*id);
                }
            }
            leader
        })
        .await
    }

    /// Writes a value of about `bytes` through any of `members`.
    pub(super) async fn put(&self, members: &[NodeId], bytes: usize) -> Attempt {
        // Keys and values are in Base64.
        let body = format!(r#"{{"key":"cHJvYmU=","value":"{}"}}"#, "eHh4".repeat(bytes / 3));
        let writes = members
            .iter()
            .map(|id| Box::pin(self.request(*id, "POST /v3/kv/put", &body)));
        select_ok(writes).await.map(drop)
    }

    /// Number of members whose `/health` passes.
    pub(super) async fn passing_health_checks(&self) -> usize {
        let checks = self.hosts.keys().map(|id| self.request(*id, "GET /health", ""));
        futures_util::future::join_all(checks)
            .await
            .iter()
            .flatten()
            .count()
    }

    /// Connects to a member from its own host.
    pub async fn connect(&self, id: NodeId) -> anyhow::Result<TcpStream> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, CLIENT_PORT));
        let host = self.hosts.get(&id).context("there is no such member")?;
        Ok(host.socket(address)?.connect(address).await?)
    }

    /// Sends an HTTP request, and returns the answer if its status is 200.
    async fn request(&self, id: NodeId, line: &str, body: &str) -> Attempt<String> {
        let exchange = async {
            let mut stream = self.connect(id).await?;
            let request = format!("{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            stream.write_all(request.as_bytes()).await?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await?;
            anyhow::ensure!(answer.starts_with("HTTP/1.0 200"), "{answer}");
            Ok(answer)
        };
        let answer = timeout(REQUEST_LIMIT, exchange).await;
        answer
            .unwrap_or_else(|late| Err(late.into()))
            .map_err(|error| format!("etcd {id}: {error}"))
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill_all();
    }
}
