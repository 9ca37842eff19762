//! Systems that get the same load as the nodes, in the same run: the baseline, etcd and ZooKeeper.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use clap::builder::RangedU64ValueParser;
use rivven_transport::{ByteStream, TaskGroup};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use super::{VALUE_BYTES, etcd, zookeeper};
use crate::bench::{
    load::{self, LoadResults},
    peer_tls::{self, PeerTls},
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
    /// Number of connections that the clients of each system share. More than one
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
    pub(in crate::bench) tls: Option<PeerTls>,
    /// Port without TLS at which a member tells its role, by its port for clients. Default: that one.
    pub(super) plain_ports: BTreeMap<u16, u16>,
}

/// etcd or ZooKeeper, as installed on this machine.
#[derive(Debug)]
pub(in crate::bench) struct Installed {
    pub(in crate::bench) system: System,
    /// Program of etcd, or directory of ZooKeeper.
    pub(in crate::bench) path: PathBuf,
    pub(in crate::bench) has_tls: bool,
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
        let both = |(system, path): (System, PathBuf)| {
            [false, true].map(|has_tls| Installed {
                system,
                path: path.clone(),
                has_tls,
            })
        };
        found.into_iter().flat_map(both).collect()
    }
}

impl Installed {
    pub(in crate::bench) const fn name(&self) -> &'static str {
        self.system.name(self.has_tls)
    }

    /// Starts three members with files in `dir`.
    pub(in crate::bench) async fn start(&self, dir: &Path) -> Result<Reference> {
        if self.system == System::Etcd {
            return etcd::start(dir, &self.path, self.has_tls);
        }
        let started = zookeeper::start(dir, &self.path, self.has_tls)?;
        started.create_keys().await?;
        Ok(started)
    }
}

impl System {
    const fn name(self, has_tls: bool) -> &'static str {
        match (self, has_tls) {
            (Self::Floor, _) => "floor",
            (Self::Etcd, false) => "etcd",
            (Self::Etcd, true) => "etcd with TLS",
            (Self::ZooKeeper, false) => "ZooKeeper",
            (Self::ZooKeeper, true) => "ZooKeeper with TLS",
        }
    }
}

impl Reference {
    pub(super) const fn name(&self) -> &'static str {
        self.system.name(self.tls.is_some())
    }

    /// Writes to the floor with `clients` concurrent clients.
    pub(in crate::bench) async fn load(&self, clients: usize, duration: Duration) -> Result<LoadResults> {
        let tasks = TaskGroup::current();
        let client = tcp::Client::connect(self.leader().await?, &tasks).await?;
        let before = self.cpu();
        let loaded = load::run(clients, duration, move || {
            client.clone().call(Bytes::from_static(&[7; VALUE_BYTES]))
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
        let leader = self.leader().await?;
        let session = async || zookeeper::Client::with(self.connect(leader).await?, &tasks).await;
        // Before version 3.8.1, ZooKeeper can miss the commit of a write, and answers it only after the next write of
        // another client.
        tasks.spawn(session().await?.write_at_intervals());
        session().await?.create_keys().await?;
        tasks.abort();
        Ok(())
    }

    pub(in crate::bench) async fn connect(&self, member: SocketAddr) -> Result<Box<dyn ByteStream>> {
        peer_tls::connect(member, self.tls.as_ref()).await
    }

    fn plain(&self, member: SocketAddr) -> SocketAddr {
        self.plain_ports
            .get(&member.port())
            .map_or(member, |port| SocketAddr::new(member.ip(), *port))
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
                if ask(self.plain(*member), question)
                    .await
                    .is_ok_and(|text| text.contains(yes))
                {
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
        let answer = ask(self.plain(self.leader().await?), question).await?;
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
