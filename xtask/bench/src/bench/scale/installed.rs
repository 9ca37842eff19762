//! Finds etcd and ZooKeeper on this machine, or fetches them, and starts them.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Result;
use clap::builder::RangedU64ValueParser;
use rivven_transport::TaskGroup;
use xtask_support::program::in_path;

use super::{etcd, zookeeper};
use crate::bench::raft::reference::{Reference, System};

/// Selection of the references.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ReferenceArgs {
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
    pub(super) connections: usize,
}

/// etcd or ZooKeeper, as installed on this machine.
#[derive(Debug)]
pub(super) struct Installed {
    pub(super) system: System,
    /// Program of etcd, or directory of ZooKeeper.
    pub(super) path: PathBuf,
    pub(super) has_tls: bool,
}

impl ReferenceArgs {
    /// Fills in the newest etcd and ZooKeeper, which are fetched into `target` once. Without them, installed ones count.
    pub(super) fn with_newest(mut self, target: &Path) -> Self {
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
    pub(super) fn installed(&self) -> Vec<Installed> {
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
    pub(super) const fn name(&self) -> &'static str {
        self.system.name(self.has_tls)
    }

    /// Returns `false` for an etcd that is too old for the settings that it gets with TLS.
    pub(super) fn has_settings(&self) -> bool {
        self.system != System::Etcd || !self.has_tls || etcd::has_http_port(&self.path)
    }

    /// Starts three members with files in `dir`.
    pub(super) async fn start(&self, dir: &Path) -> Result<Reference> {
        if self.system == System::Etcd {
            return etcd::start(dir, &self.path, self.has_tls, &[]);
        }
        let started = zookeeper::start(dir, &self.path, self.has_tls)?;
        create_keys(&started).await?;
        Ok(started)
    }
}

/// ZooKeeper writes only to keys that exist.
async fn create_keys(reference: &Reference) -> Result<()> {
    let tasks = TaskGroup::current();
    let leader = reference.leader().await?;
    let session = async || zookeeper::Client::with(reference.connect(leader).await?, &tasks).await;
    // Before version 3.8.1, ZooKeeper can miss the commit of a write, and answers it only after the next write of
    // another client.
    tasks.spawn(session().await?.write_at_intervals());
    session().await?.create_keys().await?;
    tasks.abort();
    Ok(())
}
