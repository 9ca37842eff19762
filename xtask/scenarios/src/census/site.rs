//! [`Site`]: the nodes of the census, their hosts and their clocks.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rivven_cluster::{NodeId, configuration::AuditTarget};
use rivven_node::{
    client::AdminClient,
    harness::{Harness, HarnessOptions, Machine as _},
};
use tokio::time::{Instant, sleep};

use super::names::{FOUNDERS, WITNESS};
use crate::cluster_test::hosts::{Host, Network, Uptime};

/// Time limit of every step. Only a broken cluster reaches it.
pub(super) const STEP_LIMIT: Duration = Duration::from_mins(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// Size of a disk. Only written data uses memory.
const DISK_MB: u64 = 2_048;

const DAY_S: i64 = 86_400;

/// Time after which libfaketime has certainly read a new offset: it keeps one until the second after the next.
const CLOCK_DELAY: Duration = Duration::from_secs(2);

/// Makes glibc return freed memory, so that resident memory follows what is in use.
const ALLOCATOR: &str = "MALLOC_ARENA_MAX=1 MALLOC_MMAP_THRESHOLD_=65536 MALLOC_TRIM_THRESHOLD_=65536";

pub(super) struct Site {
    // Fields are dropped in this order: processes end before their hosts are removed.
    pub(super) harness: Harness,
    /// Host of the clients.
    laptop: Arc<Host>,
    network: Network,
    uptime: Uptime,
    /// Script that starts a node.
    program: PathBuf,
    pub(super) pause_days: u32,
    day: i64,
    began: Instant,
}

impl Site {
    /// Creates the founders, which run the `xtask` program `binary`, without starting them.
    pub(super) fn new(binary: &Path, pause_days: u32, keep: bool) -> Result<Self> {
        let network = Network::in_memory(DISK_MB)?;
        let mut options = HarnessOptions::new(binary);
        options.keep = keep;
        // Unoptimised nodes on a busy machine must not keep suspecting each other.
        options.election_timeout_ms = (1000, 1500);
        options.protocol_period_ms = 1000;
        options.suspect_timeout_ms = 5000;
        let harness = Harness::prepare_on(Box::new(network.clone()), options)?;
        let mut site = Self {
            laptop: network.add_host("laptop")?,
            uptime: Uptime::new(harness.dir())?,
            program: harness.dir().join("census-node"),
            harness,
            network,
            pause_days,
            day: 0,
            began: Instant::now(),
        };
        let variables = site.uptime.variables();
        let binary = binary.display();
        // The first argument of the harness is `run`.
        let script =
            format!("#!/bin/sh\nshift\n{ALLOCATOR} {variables} exec '{binary}' census-node \"$@\"\n");
        fs::write(&site.program, script)?;
        fs::set_permissions(&site.program, fs::Permissions::from_mode(0o755))?;
        FOUNDERS.into_iter().try_for_each(|node| site.prepare(node))?;
        site.harness.configure(WITNESS, |config| {
            config.tls.issuer.ca_key = Some(site.authority().join("ca.key"));
            config.tls.issuer.certificate_life_days = Some(365);
            Ok(())
        })?;
        Ok(site)
    }

    /// Gives `node` the program, the settings and the date of the census.
    pub(super) fn prepare(&mut self, node: NodeId) -> Result<()> {
        self.harness.node_mut(node)?.set_binary(&self.program);
        self.harness.configure(node, |config| {
            config.audit.target = Some(AuditTarget::File);
            Ok(())
        })?;
        self.set_clocks()
    }

    /// Suspends all nodes while days pass on all their clocks, and waits until they are ready again.
    pub(super) async fn pause(&mut self) -> Result<()> {
        let running = self.harness.running();
        for node in &running {
            self.harness.node(*node)?.pause()?;
        }
        self.day += i64::from(self.pause_days);
        self.set_clocks()?;
        sleep(CLOCK_DELAY).await;
        self.uptime.set(self.day * DAY_S)?;
        for node in &running {
            self.harness.node(*node)?.resume()?;
        }
        self.start().await
    }

    /// Starts the nodes that do not run, and waits until all are ready.
    pub(super) async fn start(&mut self) -> Result<()> {
        self.harness.start_all()?;
        for node in self.harness.ids() {
            retry(&format!("node {node} is ready"), async || {
                let (status, checks) = self.admin(node)?.text("/readyz").await?;
                let failed: Vec<_> = checks.lines().filter(|line| !line.starts_with("[+]")).collect();
                ensure!(status.is_success(), "{}", failed.join("; "));
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Runs a task of the clients, and returns its output. They are a process of their own, with the date of the nodes.
    pub(super) async fn clients(&self, task: &str) -> Result<String> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("census-clients")
            .arg(self.authority())
            .args(task.split(' '));
        let mut child = self
            .laptop
            .spawn(command.stdout(Stdio::piped()).stdin(Stdio::piped()))?;
        // The process has its own time limit, and ends with its standard input.
        while child.try_wait()?.is_none() {
            sleep(RETRY_INTERVAL / 8).await;
        }
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "the clients failed at `{task}`");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Creates `file` for the witness, and waits until that has done what the file asks for.
    pub(super) async fn request(&self, file: &str) -> Result<()> {
        let request = self.data_dir(WITNESS)?.with_file_name(file);
        fs::write(&request, "")?;
        retry("the node has done a request", async || {
            ensure!(!request.exists(), "`{file}` is open");
            Ok(())
        })
        .await
    }

    pub(super) fn admin(&self, node: NodeId) -> Result<AdminClient> {
        Ok(self.harness.node(node)?.client().with_timeout(STEP_LIMIT / 3))
    }

    pub(super) fn holder_of(&self, token: &str, node: NodeId) -> Result<AdminClient> {
        Ok(self
            .harness
            .node(node)?
            .client_with(token)
            .with_timeout(STEP_LIMIT / 3))
    }

    pub(super) fn data_dir(&self, node: NodeId) -> Result<&Path> {
        Ok(&self.harness.node(node)?.spec().data_dir)
    }

    pub(super) fn pid(&self, node: NodeId) -> Result<u32> {
        self.harness.node(node)?.pid().context("the node does not run")
    }

    /// Prints a line about the progress.
    pub(super) fn note(&self, text: &str) {
        println!(
            "{:>4} s, day {:>3}: {text}",
            self.began.elapsed().as_secs(),
            self.day
        );
    }

    fn authority(&self) -> PathBuf {
        self.harness.dir().join("tls")
    }

    fn set_clocks(&self) -> Result<()> {
        let hosts = self.network.hosts();
        Ok(hosts
            .iter()
            .try_for_each(|host| host.set_clock(self.day * DAY_S))?)
    }
}

/// Repeats `step` until it succeeds. The census asks what stays, not how soon a cluster recovers from a pause.
pub(super) async fn retry<T>(what: &str, mut step: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + STEP_LIMIT;
    let mut report_at = Instant::now() + REPORT_INTERVAL;
    loop {
        match Box::pin(step()).await {
            Err(error) if Instant::now() < deadline => {
                if Instant::now() >= report_at {
                    eprintln!("waiting until {what}: {error:#}");
                    report_at = Instant::now() + REPORT_INTERVAL;
                }
                sleep(RETRY_INTERVAL).await;
            }
            result => return result.with_context(|| format!("{what}: not after {STEP_LIMIT:?}")),
        }
    }
}
