//! NATS JetStream with three servers and mutual TLS, and a client for it.

mod client;

use std::{net::Ipv4Addr, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rivven_node::harness::until;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::timeout;

pub(in crate::bench) use self::client::Client;
use super::{reference::free_ports, tls::PeerTls};
use crate::bench::process::Process;

/// Time limit of one attempt to manage a stream. Servers without a leader do not answer.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(2);

/// Time limit of all attempts.
const READY_LIMIT: Duration = Duration::from_mins(1);

/// Running servers, killed on drop.
pub(in crate::bench) struct JetStream {
    _processes: Vec<Process>,
    /// Ports for clients. The name of a server is its index.
    ports: [u16; 3],
    tls: PeerTls,
    _dir: TempDir,
}

impl JetStream {
    /// Starts the servers, and waits until they take streams. Unless they `sync`, which is not their default, they
    /// acknowledge a record before it is on disk.
    pub(in crate::bench) async fn start(program: &Path, sync: bool) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let ports = free_ports::<2>()?;
        let config = dir.path().join("nats.conf");
        let tls = PeerTls::create(dir.path(), None)?;
        std::fs::write(&config, settings(&tls, sync))?;
        let url = |port: u16| format!("nats://{}:{port}", Ipv4Addr::LOCALHOST);
        let mut processes = Vec::new();
        for (index, [client, route]) in ports.into_iter().enumerate() {
            let data = dir.path().join(index.to_string());
            let args = [
                ("config", config.display().to_string()),
                ("jetstream", true.to_string()),
                ("name", index.to_string()),
                ("store_dir", data.display().to_string()),
                ("addr", Ipv4Addr::LOCALHOST.to_string()),
                ("port", client.to_string()),
                ("cluster_name", "bench".to_owned()),
                ("cluster", url(route)),
                ("routes", ports.map(|[_, route]| url(route)).join(",")),
            ];
            let args = args.map(|(name, value)| format!("--{name}={value}"));
            processes.push(Process::start_program(
                program,
                &args,
                &data.with_extension("log"),
            )?);
        }
        let started = Self {
            _processes: processes,
            ports: ports.map(|[client, _]| client),
            tls,
            _dir: dir,
        };
        repeat("JetStream takes a stream", || started.create_first_stream()).await?;
        Ok(started)
    }

    /// Connects to the leader of `stream` once both followers are current, or else to any server.
    pub(in crate::bench) async fn client(&self, stream: Option<&str>) -> Result<Client> {
        let port = match stream {
            Some(stream) => repeat("a stream has a leader", || self.leader_port(stream)).await?,
            None => self.ports[0],
        };
        Client::open(port, &self.tls).await
    }

    /// Connects to each server, in the order of their names.
    pub(in crate::bench) async fn clients(&self) -> Result<Vec<Client>> {
        let mut clients = Vec::new();
        for port in self.ports {
            clients.push(Client::open(port, &self.tls).await?);
        }
        Ok(clients)
    }

    async fn create_first_stream(&self) -> Result<()> {
        let client = Client::open(self.ports[0], &self.tls).await?;
        client.create_streams(&["first".to_owned()]).await
    }

    async fn leader_port(&self, stream: &str) -> Result<u16> {
        let client = Client::open(self.ports[0], &self.tls).await?;
        let info = client.stream_info(stream).await?;
        let is_current =
            |index: u8| info.pointer(&format!("/cluster/replicas/{index}/current")) == Some(&json!(true));
        ensure!(is_current(0) && is_current(1), "a follower is behind: {info}");
        let index = client::leader_of(&info)?;
        self.ports.get(index).copied().context("the leader is unknown")
    }
}

/// Version of the program, and whether it can sync each write, which began with 2.10.
pub(in crate::bench) fn version(program: &Path) -> Result<(String, bool)> {
    let text = String::from_utf8(Command::new(program).arg("--version").output()?.stdout)?;
    let version = text.trim().rsplit('v').next().unwrap_or_default().to_owned();
    let numbers: Vec<u32> = version
        .split('.')
        .map_while(|number| number.parse().ok())
        .collect();
    Ok((version, numbers >= vec![2, 10]))
}

fn settings(
    PeerTls {
        authority, identity, ..
    }: &PeerTls,
    sync: bool,
) -> String {
    let tls = format!(
        "tls {{ cert_file: {identity:?}, key_file: {identity:?}, ca_file: {authority:?}, verify: true, timeout: 20 }}"
    );
    let storage = if sync {
        "jetstream { sync_interval: always }"
    } else {
        ""
    };
    format!("{tls}\ncluster {{ {tls} }}\n{storage}")
}

/// Repeats `attempt` until it succeeds, for at most [`READY_LIMIT`].
async fn repeat<T, F: Future<Output = Result<T>>>(what: &str, attempt: impl Fn() -> F) -> Result<T> {
    until(what, READY_LIMIT, || within_limit(attempt())).await
}

async fn within_limit<T>(attempt: impl Future<Output = Result<T>>) -> Result<T, String> {
    match timeout(ATTEMPT_LIMIT, attempt).await {
        Ok(result) => result.map_err(|error| format!("{error:#}")),
        Err(_) => Err("JetStream does not answer".to_owned()),
    }
}
