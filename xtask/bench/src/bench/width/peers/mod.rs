//! The peers, behind the interface that the benchmark asks of every system.

mod etcd;
mod jetstream;
mod zookeeper;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use xtask_support::program::in_path;

use super::system::{Peer, Servers};
use crate::bench::peers::{
    installed::{self, ReferenceArgs},
    jetstream::version,
    reference::System,
};

/// Programs of the peers.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct PeerArgs {
    #[command(flatten)]
    references: ReferenceArgs,
    /// Program `etcdctl`. Default: that of Debian's unstable suite if `apt-get` can fetch it, else the one in PATH.
    #[arg(long, value_name = "PATH")]
    etcdctl: Option<PathBuf>,
    /// Program of NATS. Default: likewise, else `nats-server` in PATH, or that of Debian's installed package.
    #[arg(long, value_name = "PATH")]
    nats: Option<PathBuf>,
}

/// Peers that this machine has.
pub(super) struct Peers {
    etcd: Option<PathBuf>,
    etcdctl: Option<PathBuf>,
    /// Directory with the jar files.
    zookeeper: Option<PathBuf>,
    nats: Option<PathBuf>,
}

impl Peers {
    /// Finds the peers, and prints which are missing. Fetches the newest into `target`, unless all are named or the run
    /// `is_quick`.
    pub(super) fn find(args: &PeerArgs, target: &Path, is_quick: bool) -> Self {
        let are_named = args.references.is_complete() && args.etcdctl.is_some() && args.nats.is_some();
        let newest = if are_named || is_quick {
            None
        } else {
            installed::newest(target)
        };
        let program = |named: Option<&PathBuf>, name: &str| {
            let fetched = newest.as_ref().map(|dir| dir.join(name));
            named.cloned().or(fetched).or_else(|| in_path(name))
        };
        let references = args.references.clone().with_newest(newest.as_deref()).installed();
        let with_tls = |system: System| {
            let found = references
                .iter()
                .find(|peer| peer.system == system && peer.has_tls)?;
            if !found.has_settings() {
                println!(
                    "{}: not measured; {} is too old",
                    found.name(),
                    found.path.display()
                );
                return None;
            }
            Some(found.path.clone())
        };
        let debian_nats = || Some(PathBuf::from("/usr/sbin/nats-server"));
        let can_sync = |nats: &PathBuf| version(nats).is_ok_and(|(_, can_sync)| can_sync);
        let peers = Self {
            etcd: with_tls(System::Etcd),
            etcdctl: program(args.etcdctl.as_ref(), "etcdctl"),
            zookeeper: with_tls(System::ZooKeeper),
            nats: program(args.nats.as_ref(), "nats-server")
                .or_else(debian_nats)
                .filter(can_sync),
        };
        if peers.etcdctl.is_none() {
            println!("etcdctl: not measured; install it, or name its program with --etcdctl");
        }
        if peers.nats.is_none() {
            println!(
                "JetStream: not measured; install nats-server 2.10 or later, or name its program with --nats"
            );
        }
        peers
    }

    pub(super) fn has(&self, peer: Peer) -> bool {
        self.path(peer).is_some()
    }

    pub(super) const fn has_etcdctl(&self) -> bool {
        self.etcd.is_some() && self.etcdctl.is_some()
    }

    /// Starts three members with mutual TLS, waits for their leader, and prints their version.
    pub(super) async fn start(&self, peer: Peer) -> Result<Box<dyn Servers>> {
        let path = self
            .path(peer)
            .with_context(|| format!("{} is not installed", peer.name()))?;
        let (servers, version) = match peer {
            Peer::Etcd => etcd::start(path, self.etcdctl.clone()).await?,
            Peer::ZooKeeper => zookeeper::start(path).await?,
            Peer::JetStream => jetstream::start(path, true).await?,
            Peer::JetStreamUnsynced => jetstream::start(path, false).await?,
        };
        println!("{}: version {version}", peer.name());
        Ok(servers)
    }

    fn path(&self, peer: Peer) -> Option<&Path> {
        match peer {
            Peer::Etcd => self.etcd.as_deref(),
            Peer::ZooKeeper => self.zookeeper.as_deref(),
            Peer::JetStream | Peer::JetStreamUnsynced => self.nats.as_deref(),
        }
    }
}
