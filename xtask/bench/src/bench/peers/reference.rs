//! Systems that get the same load as the nodes, in the same run: openraft alone, etcd and ZooKeeper.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use rivven_transport::ByteStream;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep},
};

use super::tls::{self, PeerTls};
use crate::bench::process::Process;

/// Time limit for the election of a leader after a start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::bench) enum System {
    /// openraft alone, which speaks the protocol of the TCP reference.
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
    pub(in crate::bench) log: PathBuf,
    pub(in crate::bench) tls: Option<PeerTls>,
    /// Port without TLS at which a member tells its role, by its port for clients. Default: that one.
    pub(in crate::bench) plain_ports: BTreeMap<u16, u16>,
}

impl System {
    pub(in crate::bench) const fn name(self, has_tls: bool) -> &'static str {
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
    const fn name(&self) -> &'static str {
        self.system.name(self.tls.is_some())
    }

    pub(in crate::bench) async fn connect(&self, member: SocketAddr) -> Result<Box<dyn ByteStream>> {
        tls::connect(member, self.tls.as_ref()).await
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

    /// Succeeds if a member of etcd serves requests.
    pub(in crate::bench) async fn etcd_health(&self, member: SocketAddr) -> Result<(), String> {
        match ask(self.plain(member), "GET /health HTTP/1.0\r\n\r\n").await {
            Ok(answer) if answer.contains(r#""health":"true""#) => Ok(()),
            Ok(answer) => Err(answer),
            Err(error) => Err(error.to_string()),
        }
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
