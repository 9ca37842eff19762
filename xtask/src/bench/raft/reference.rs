//! Systems that get the same load as the nodes, in the same run: the baseline, etcd and ZooKeeper.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use clap::builder::RangedU64ValueParser;
use rivven_transport::TaskGroup;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use super::{Counter, VALUE_BYTES, etcd, zookeeper};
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
pub(in crate::bench) struct ReferenceArgs {
    /// Program of etcd. Default: that of Debian's unstable suite if `apt-get` can fetch it, else `etcd` in PATH.
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Directory with the jar files of ZooKeeper. Default: likewise, else that of `zkServer.sh` in PATH, or of Debian's
    /// installed package.
    #[arg(long, value_name = "DIR")]
    zookeeper: Option<PathBuf>,
    /// Number of connections that the clients of etcd and ZooKeeper share; in `bench scale`, ours too. More than one
    /// favours ZooKeeper, which reads one request of each at a time.
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    pub(in crate::bench) connections: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::bench) enum System {
    #[default]
    Floor,
    Etcd,
    ZooKeeper,
}

/// Running system of three processes.
#[derive(Debug, Default)]
pub(in crate::bench) struct Reference {
    pub(in crate::bench) system: System,
    pub(in crate::bench) processes: Vec<Process>,
    /// Addresses for clients.
    pub(in crate::bench) members: Vec<SocketAddr>,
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

/// etcd or ZooKeeper, as installed on this machine.
#[derive(Debug)]
pub(in crate::bench) struct Installed {
    pub(in crate::bench) system: System,
    /// Program of etcd, or directory of ZooKeeper.
    pub(in crate::bench) path: PathBuf,
    connections: usize,
}

impl ReferenceArgs {
    /// Fills in the newest etcd and ZooKeeper, which are fetched into `target` once. Without them, installed ones count.
    pub(in crate::bench) fn with_newest(mut self, target: &Path) -> Self {
        let dir = target.join("newest-peers");
        if !dir.is_dir() && (self.etcd.is_none() || self.zookeeper.is_none()) {
            let mut fetch = Command::new("sh");
            let fetched = fetch
                .args(["-c", include_str!("newest.sh"), "newest.sh"])
                .arg(&dir)
                .output();
            if !dir.is_dir() {
                let cause = fetched.map_or_else(
                    |error| error.to_string(),
                    |output| String::from_utf8_lossy(&output.stderr).into(),
                );
                println!(
                    "the newest etcd and ZooKeeper cannot be fetched: {}",
                    cause.trim()
                );
                return self;
            }
        }
        self.etcd.get_or_insert(dir.join("etcd"));
        self.zookeeper = self
            .zookeeper
            .or_else(|| zookeeper::installed().map(|_| dir.join("zookeeper")));
        self
    }

    /// Finds etcd and ZooKeeper, and prints which of them is missing.
    pub(in crate::bench) fn installed(&self) -> Vec<Installed> {
        let mut found = Vec::new();
        match self.etcd.clone().or_else(|| in_path("etcd")) {
            Some(program) => found.push((System::Etcd, program)),
            None => println!("etcd: not measured; install it, or name its program with --etcd"),
        }
        match self.zookeeper.clone().or_else(zookeeper::installed) {
            Some(jars) => found.push((System::ZooKeeper, jars)),
            None => println!("ZooKeeper: not measured; install it, or name its directory with --zookeeper"),
        }
        if !found.is_empty() {
            println!("etcd, ZooKeeper: defaults and no TLS, which favours them");
        }
        let installed = |(system, path)| Installed {
            system,
            path,
            connections: self.connections,
        };
        found.into_iter().map(installed).collect()
    }
}

impl Installed {
    /// Starts three members with files in `dir`.
    pub(in crate::bench) async fn start(&self, dir: &Path) -> Result<Reference> {
        let mut started = if self.system == System::Etcd {
            etcd::start(dir, &self.path)?
        } else {
            let started = zookeeper::start(dir, &self.path)?;
            started.create_keys().await?;
            started
        };
        started.connections = self.connections;
        Ok(started)
    }
}

/// Starts etcd and ZooKeeper if they are installed, with files in `dir`.
pub(super) async fn start(dir: &Path, args: &ReferenceArgs, warm_up: Duration) -> Result<Vec<Reference>> {
    let mut references = Vec::new();
    for installed in args.installed() {
        let reference = installed.start(dir).await?;
        // Java compiles during the first load.
        reference.load(64, warm_up).await?;
        references.push(reference);
    }
    Ok(references)
}

impl System {
    pub(in crate::bench) const fn name(self) -> &'static str {
        match self {
            Self::Floor => "floor",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "ZooKeeper",
        }
    }
}

impl Reference {
    pub(super) const fn name(&self) -> &'static str {
        self.system.name()
    }

    /// Writes with `clients` concurrent clients.
    pub(in crate::bench) async fn load(&self, clients: usize, duration: Duration) -> Result<LoadResults> {
        let tasks = TaskGroup::current();
        let mut connections = Vec::new();
        for _ in 0..self.connections.min(clients).max(1) {
            connections.push(self.connect(&tasks).await?);
        }
        let connections: Arc<[_]> = connections.into();
        if clients == 1 {
            self.start_second_client(&tasks).await?;
        }
        let counter = Counter::default();
        let before = self.cpu();
        let loaded = load::run(clients, duration, move || {
            let connections = Arc::clone(&connections);
            let n = counter.next();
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
        let leader = self.leader().await?;
        Ok(match self.system {
            System::Floor => Connection::Floor(tcp::Client::connect(leader, tasks).await?),
            System::Etcd => Connection::Etcd(etcd::Client::connect(leader, tasks).await?),
            System::ZooKeeper => Connection::ZooKeeper(zookeeper::Client::connect(leader, tasks).await?),
        })
    }

    /// Waits until a member says that it leads.
    pub(in crate::bench) async fn leader(&self) -> Result<SocketAddr> {
        let (question, yes) = match self.system {
            System::Floor => return self.members.first().copied().context("no leader"),
            System::Etcd => ("GET /metrics HTTP/1.0\r\n\r\n", "\netcd_server_is_leader 1"),
            System::ZooKeeper => ("srvr\n", "\nMode: leader"),
        };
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

    /// Version that a member names.
    pub(in crate::bench) async fn version(&self) -> Result<String> {
        let (question, before) = match self.system {
            System::ZooKeeper => ("srvr\n", "version: "),
            System::Etcd | System::Floor => ("GET /version HTTP/1.0\r\n\r\n", "\"etcdserver\":\""),
        };
        let answer = ask(self.leader().await?, question).await?;
        let (_, rest) = answer.split_once(before).context("the answer has no version")?;
        Ok(rest
            .chars()
            .take_while(|char| char.is_ascii_digit() || *char == '.')
            .collect())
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
pub(in crate::bench) fn free_ports<const N: usize>() -> Result<[[u16; N]; 3]> {
    let mut ports = [[0; N]; 3];
    let mut listeners = Vec::new();
    for port in ports.iter_mut().flatten() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}
