//! Systems that get the same load as the nodes, in the same run: the baseline, etcd and ZooKeeper.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use rivven_transport::TaskGroup;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use super::{Counter, VALUE_BYTES, etcd, floor, zookeeper};
use crate::bench::{
    load::{self, LoadResults},
    process::Process,
    tcp,
};
use crate::program::in_path;

/// Time limit for the election of a leader after a start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Selection of the references.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ReferenceArgs {
    /// Skip the baseline.
    #[arg(long)]
    no_floor: bool,
    /// Program of etcd. Default: `etcd` in PATH.
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Directory with the jar files of ZooKeeper. Default: that of `zkServer.sh` in PATH, or of Debian's package.
    #[arg(long, value_name = "DIR")]
    zookeeper: Option<PathBuf>,
    /// Number of connections to etcd and ZooKeeper. More than one favours them: ZooKeeper reads one request of each at
    /// a time.
    #[arg(long, value_name = "N", default_value_t = 16)]
    connections: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum System {
    #[default]
    Floor,
    Etcd,
    ZooKeeper,
}

/// Running system of three processes.
#[derive(Debug, Default)]
pub(super) struct Reference {
    pub(super) system: System,
    pub(super) processes: Vec<Process>,
    /// Addresses for clients.
    pub(super) members: Vec<SocketAddr>,
    /// Output of a member.
    pub(super) log: PathBuf,
    /// Number of connections, if there are as many clients.
    pub(super) connections: usize,
}

/// Connection to the leader, which many clients share.
#[derive(Clone)]
enum Connection {
    Floor(tcp::Client),
    Etcd(etcd::Client),
    ZooKeeper(zookeeper::Client),
}

impl Connection {
    /// Writes one value.
    async fn put(self, key: &str) -> Result<()> {
        match self {
            Self::Floor(client) => client.call(Bytes::from_static(&[7; VALUE_BYTES])).await,
            Self::Etcd(client) => client.put(key).await,
            Self::ZooKeeper(client) => client.put(key).await,
        }
    }
}

/// Starts all references that are installed, with files in `dir`.
pub(super) async fn start(dir: &Path, args: &ReferenceArgs, warm_up: Duration) -> Result<Vec<Reference>> {
    let mut references = Vec::new();
    match args.etcd.clone().or_else(|| in_path("etcd")) {
        Some(program) => references.push(etcd::start(dir, &program)?),
        None => println!("etcd: not measured; install it, or name its program with --etcd"),
    }
    match args.zookeeper.clone().or_else(zookeeper::installed) {
        Some(jars) => {
            let started = zookeeper::start(dir, &jars)?;
            started.create_keys().await?;
            references.push(started);
        }
        None => println!("ZooKeeper: not measured; install it, or name its directory with --zookeeper"),
    }
    if !references.is_empty() {
        println!(
            "etcd, ZooKeeper: defaults, no TLS and up to {} connections to the leader, which favours them",
            args.connections
        );
    }
    for reference in &mut references {
        reference.connections = args.connections;
        // Java compiles during the first load.
        reference.load(64, warm_up).await?;
    }
    if !args.no_floor {
        println!("floor: three processes over plain TCP, group commit to a plain file, no consensus");
        references.push(floor::start(dir).await?);
    }
    Ok(references)
}

impl Reference {
    pub(super) const fn name(&self) -> &'static str {
        match self.system {
            System::Floor => "floor",
            System::Etcd => "etcd",
            System::ZooKeeper => "ZooKeeper",
        }
    }

    /// Writes with `clients` concurrent clients.
    pub(super) async fn load(&self, clients: usize, duration: Duration) -> Result<LoadResults> {
        let tasks = TaskGroup::current();
        let mut connections = Vec::new();
        for _ in 0..self.connections.min(clients).max(1) {
            connections.push(self.connect(&tasks).await?);
        }
        let connections: Arc<[_]> = connections.into();
        if clients == 1 {
            self.start_second_client(&tasks).await?;
        }
        let (counter, before) = (Counter::default(), self.cpu());
        let loaded = load::run(clients, duration, move || {
            let (connections, n) = (Arc::clone(&connections), counter.next());
            async move {
                let connection = connections.get(usize::try_from(n)? % connections.len());
                let connection = connection.context("no connection")?.clone();
                connection.put(&super::key(n)).await
            }
        });
        // A connection that ends leaves its clients waiting.
        let loaded = timeout(duration * 2 + START_TIMEOUT, loaded).await;
        tasks.abort();
        let loaded = loaded.with_context(|| format!("{} does not answer", self.name()))??;
        let cpu = self.cpu().saturating_sub(before);
        Ok(loaded.with_cost(u64::try_from(cpu.as_nanos())?, 0))
    }

    /// ZooKeeper writes only to keys that exist.
    async fn create_keys(&self) -> Result<()> {
        let tasks = TaskGroup::current();
        self.start_second_client(&tasks).await?;
        if let Connection::ZooKeeper(client) = self.connect(&tasks).await? {
            client.create_keys().await?;
        }
        tasks.abort();
        Ok(())
    }

    /// Before version 3.8.1, ZooKeeper can miss the commit of a write, and answers it only after the next write of
    /// another client. So a second client writes at intervals.
    async fn start_second_client(&self, tasks: &TaskGroup) -> Result<()> {
        if self.system == System::ZooKeeper
            && let Connection::ZooKeeper(client) = self.connect(tasks).await?
        {
            tasks.spawn(client.write_at_intervals());
        }
        Ok(())
    }

    async fn connect(&self, tasks: &TaskGroup) -> Result<Connection> {
        Ok(match self.system {
            System::Floor => {
                let leader = self.members.first().context("no leader")?;
                Connection::Floor(tcp::Client::connect(*leader, tasks).await?)
            }
            System::Etcd => {
                let leader = self.leader("GET /metrics HTTP/1.0\r\n\r\n", "\netcd_server_is_leader 1");
                Connection::Etcd(etcd::Client::connect(leader.await?, tasks).await?)
            }
            System::ZooKeeper => {
                let leader = self.leader("srvr\n", "\nMode: leader").await?;
                Connection::ZooKeeper(zookeeper::Client::connect(leader, tasks).await?)
            }
        })
    }

    /// Waits for the member whose answer to `question` contains `yes`.
    async fn leader(&self, question: &str, yes: &str) -> Result<SocketAddr> {
        let until = Instant::now() + START_TIMEOUT;
        while Instant::now() < until {
            for member in &self.members {
                if ask(*member, question).await.is_ok_and(|text| text.contains(yes)) {
                    return Ok(*member);
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
        let output = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines = output.lines().rev().take(3).collect::<Vec<_>>();
        bail!(
            "{} has no leader; its last output, newest first: {lines:#?}",
            self.name()
        )
    }

    /// CPU time of all processes.
    fn cpu(&self) -> Duration {
        self.processes.iter().filter_map(Process::cpu).sum()
    }

    /// Kills the processes, and waits for their end.
    pub(super) async fn stop(self) -> Result<()> {
        // The leader of the baseline last started, and reports the end of a follower.
        for mut process in self.processes.into_iter().rev() {
            process.kill()?;
            process.gone().await?;
        }
        Ok(())
    }
}

async fn ask(member: SocketAddr, question: &str) -> Result<String> {
    let mut stream = TcpStream::connect(member).await?;
    stream.write_all(question.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// Ports on loopback for a system of three members, each with `N`. They are free at this moment, and are unlikely to be
/// taken by another process before the members start.
pub(super) fn free_ports<const N: usize>() -> Result<[[u16; N]; 3]> {
    let mut ports = [[0; N]; 3];
    let mut listeners = Vec::new();
    for port in ports.iter_mut().flatten() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}
