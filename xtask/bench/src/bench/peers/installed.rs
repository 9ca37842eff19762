//! Fetches the newest peers, finds etcd and ZooKeeper on this machine, and starts them.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::Result;
use futures_util::future::try_join_all;
use tokio::time::sleep;
use xtask_support::program::in_path;

use super::{
    etcd,
    reference::{Reference, System},
    tasks::OwnedTasks,
    zookeeper,
};
use crate::bench::raft::writes::{KEYS, VALUE_BYTES, key};

/// Interval of the writes of a second client while the keys of ZooKeeper are created.
const PROMPT_INTERVAL: Duration = Duration::from_millis(50);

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
}

/// etcd or ZooKeeper, as installed on this machine.
#[derive(Debug)]
pub(in crate::bench) struct Installed {
    pub(in crate::bench) system: System,
    /// Program of etcd, or directory of ZooKeeper.
    pub(in crate::bench) path: PathBuf,
    pub(in crate::bench) has_tls: bool,
}

/// Directory with the newest peers, which are fetched into `target` once. Prints the cause if there is none.
pub(in crate::bench) fn newest(target: &Path) -> Option<PathBuf> {
    let dir = target.join("newest-peers");
    let is_complete = || {
        ["etcd", "etcdctl", "nats-server", "zookeeper"]
            .iter()
            .all(|name| dir.join(name).exists())
    };
    if !is_complete() {
        let mut fetch = Command::new("sh");
        let fetched = fetch
            .args(["-c", include_str!("newest.sh"), "newest.sh"])
            .arg(&dir)
            .output();
        if !is_complete() {
            let cause = fetched.map_or_else(
                |error| error.to_string(),
                |output| String::from_utf8_lossy(&output.stderr).into(),
            );
            println!("the newest peers cannot be fetched: {}", cause.trim());
            return None;
        }
    }
    Some(dir)
}

impl ReferenceArgs {
    /// Whether both etcd and ZooKeeper are named, so that nothing needs to be fetched.
    pub(in crate::bench) const fn is_complete(&self) -> bool {
        self.etcd.is_some() && self.zookeeper.is_some()
    }

    /// Fills in etcd and ZooKeeper from the directory of [`newest`]. Without one, installed ones count.
    pub(in crate::bench) fn with_newest(mut self, newest: Option<&Path>) -> Self {
        let Some(dir) = newest else { return self };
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

    /// Returns `false` for an etcd that is too old for the settings that it gets with TLS.
    pub(in crate::bench) fn has_settings(&self) -> bool {
        self.system != System::Etcd || !self.has_tls || etcd::has_http_port(&self.path)
    }

    /// Starts three members with files in `dir`.
    pub(in crate::bench) async fn start(&self, dir: &Path) -> Result<Reference> {
        if self.system == System::Etcd {
            return etcd::start(dir, &self.path, self.has_tls);
        }
        let started = zookeeper::start(dir, &self.path, self.has_tls, zookeeper::DEFAULT_HEAP_MB)?;
        create_keys(&started).await?;
        Ok(started)
    }
}

/// ZooKeeper writes only to keys that exist.
async fn create_keys(reference: &Reference) -> Result<()> {
    let tasks = OwnedTasks::current();
    let leader = reference.leader().await?;
    let session = async || zookeeper::Client::with(reference.connect(leader).await?, &tasks.0).await;
    // Before version 3.8.1, ZooKeeper can miss the commit of a write, and answers it only after the next write of
    // another client.
    tasks.0.spawn(prompt_at_intervals(session().await?));
    let creator = session().await?;
    let keys: Vec<_> = (0..KEYS).map(key).collect();
    let created = keys.iter().map(|key| creator.create(key, &[7; VALUE_BYTES]));
    try_join_all(created).await.map(drop)
}

async fn prompt_at_intervals(client: zookeeper::Client) {
    loop {
        client.prompt();
        sleep(PROMPT_INTERVAL).await;
    }
}
