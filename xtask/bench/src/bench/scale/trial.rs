//! One measurement: one size of a row, on one system.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, Result};
use rivven_transport::TaskGroup;
use tokio::task::JoinHandle;
use xtask_support::usage;

use crate::bench::{cost::Cost, peers::installed::Installed, report::Report};

/// Time limit of each step.
pub(super) const STEP_LIMIT: Duration = Duration::from_secs(60);

/// Results by metric, each with its unit.
pub(super) type Figures = Vec<(&'static str, (f64, &'static str))>;

/// Reports each of `ours` beside the same metric of the others.
pub(super) fn report_beside(
    report: &mut Report,
    case: &str,
    ours: &Figures,
    others: &[(&'static str, Figures)],
) {
    for (metric, value) in ours {
        let same = others.iter().filter_map(|(name, figures)| {
            let (_, (value, _)) = figures.iter().find(|(other, _)| other == metric)?;
            Some((*name, *value))
        });
        report.add(case, metric, *value, &same.collect::<Vec<_>>());
    }
}

/// Task that can fail.
pub(super) type Task = JoinHandle<Option<Result<()>>>;

/// Waits for the end of a task, and returns its result.
pub(super) async fn ended(task: &mut Task) -> Result<()> {
    task.await?.context("the task was aborted")?
}

/// Programs of one build.
pub(super) struct Build {
    pub(super) node: PathBuf,
    /// Program that runs the clients of events, and the nodes that have a state.
    pub(super) xtask: PathBuf,
}

/// Settings of a whole run.
pub(super) struct Setup {
    pub(super) binary: PathBuf,
    /// This program.
    pub(super) xtask: PathBuf,
    pub(super) carrier: rivven_transport::Carrier,
    /// Another build, which gets the same puts, reads and events.
    pub(super) beside: Option<PathBuf>,
    /// Program `xtask` of the other build.
    pub(super) beside_xtask: Option<PathBuf>,
    /// Program `bare-openraft`, which gets the same puts.
    pub(super) openraft: Option<PathBuf>,
    /// Number of measurements of puts and reads, or of events, on each system.
    pub(super) rounds: u32,
    /// Number of processes that share the clients that hold locks.
    pub(super) processes: u32,
    /// Interval of the puts of each of these clients.
    pub(super) put_interval: Duration,
    /// Number of nodes that an event of planned restarts covers.
    pub(super) restarts: usize,
    /// Whether a node is drained before a planned restart.
    pub(super) drains: bool,
    /// Pause after each restart of an event, and before and after each kill of a leader.
    pub(super) pause: Duration,
    /// Whether the run has a network namespace of its own.
    pub(super) is_isolated: bool,
    /// Maximum number of connections that clients share.
    pub(super) connections: usize,
    /// Time for connections to become idle after their last call.
    pub(super) settle: Duration,
    /// Duration of a measurement in which nothing happens.
    pub(super) idle: Duration,
    /// Duration of a measurement under load.
    pub(super) load: Duration,
    /// Time for memory and disk to come back after a delete.
    pub(super) reclaim: Duration,
}

/// Largest value of a `field` of `/proc/PID/status` among the processes `pids`; not a number if none has it.
pub(super) fn largest_mib(pids: &[u32], field: &str) -> f64 {
    let kib = pids
        .iter()
        .filter_map(|id| usage::status_of(&id.to_string(), field));
    kib.max().map_or(f64::NAN, |kib| kib as f64 / 1024.0)
}

/// Running measurement.
pub(super) struct Trial<'a> {
    pub(super) setup: &'a Setup,
    /// System to measure; `None` for the nodes.
    pub(super) peer: Option<&'a Installed>,
    pub(super) size: u32,
    /// Tasks of the clients, which end with the trial.
    pub(super) tasks: TaskGroup,
    figures: Figures,
}

impl<'a> Trial<'a> {
    pub(super) fn new(setup: &'a Setup, peer: Option<&'a Installed>, size: u32) -> Self {
        Self {
            setup,
            peer,
            size,
            tasks: TaskGroup::current(),
            figures: Vec::new(),
        }
    }

    /// Adds a result, unless it could not be measured.
    pub(super) fn add(&mut self, metric: &'static str, value: f64, unit: &'static str) {
        if value.is_finite() {
            self.figures.push((metric, (value, unit)));
        }
    }

    /// Adds the cost of each of `count` requests.
    pub(super) fn add_each(&mut self, cost: Cost, count: f64) {
        self.add("packets", cost.packets / count, "each");
        self.add("bytes", cost.bytes / count, "B each");
        self.add("cpu", cost.cpu_us / count, "us each");
        self.add("written", cost.written / count, "B each");
        self.add("switches", cost.switches / count, "each");
        self.add("client cpu", cost.client_cpu_us / count, "us each");
    }

    /// Adds the cost per second of each of the idle members or clients.
    pub(super) fn add_idle(&mut self, cost: Cost) {
        let count = cost.seconds * f64::from(self.size);
        self.add("packets", cost.packets / count, "1/s each");
        self.add("bytes", cost.bytes / count, "B/s each");
        self.add("cpu", cost.cpu_us / count, "us/s each");
    }

    /// Adds the resident memory of the largest of the processes `pids`, and the part of it that is not the program.
    pub(super) fn add_memory(&mut self, pids: &[u32]) {
        for (metric, field) in [("memory", "VmRSS:"), ("memory, own", "RssAnon:")] {
            self.add(metric, largest_mib(pids, field), "MiB");
        }
    }

    /// Runs `work`. Returns its result, and what loopback carried and the processes `pids` used meanwhile.
    pub(super) async fn cost<T>(
        &self,
        pids: &[u32],
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Cost)> {
        Cost::of(pids, self.setup.is_isolated, work).await
    }

    /// Ends the tasks, and returns the results.
    pub(super) fn finish(self) -> Figures {
        self.tasks.abort();
        self.figures
    }
}
