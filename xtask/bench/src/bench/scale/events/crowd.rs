//! All clients of a row, in child processes.

use std::{path::Path, process::Stdio, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
};

use super::messages::{CONNECTED, Journal, Load, Plan, Request, Target, now};

/// Number of processes that start at a time.
const STARTING: usize = 16;

/// Running clients, killed on drop.
pub(super) struct Crowd(Vec<ClientProcess>);

impl Crowd {
    /// Spreads the clients of `load` over `processes` of the program `xtask`, and waits until all have connected.
    ///
    /// Several processes get a low priority, because they stand for programs on other machines than the servers.
    pub(super) async fn start(xtask: &Path, target: &Target, load: Load, processes: u32) -> Result<Self> {
        let processes = processes.min(load.clients);
        let first = |process: u32| u64::from(load.clients) * u64::from(process) / u64::from(processes);
        let started = stream::iter(0..processes).map(async |process| {
            let plan = Plan {
                target: target.clone(),
                load,
                numbers: first(process).try_into()?..first(process + 1).try_into()?,
                has_low_priority: processes > 1,
            };
            ClientProcess::start(xtask, &plan).await
        });
        Ok(Self(started.buffer_unordered(STARTING).try_collect().await?))
    }

    /// Waits until every client has written again and holds everything. Returns what they saw since the last call.
    pub(super) async fn recovered(&mut self) -> Result<Journal> {
        self.ask(Request {
            after: now(),
            is_burst: false,
        })
        .await
    }

    /// Like [`Self::recovered`], for a write that all clients send at the time `at`.
    pub(super) async fn burst(&mut self, at: Duration) -> Result<Journal> {
        self.ask(Request {
            after: at,
            is_burst: true,
        })
        .await
    }

    async fn ask(&mut self, request: Request) -> Result<Journal> {
        let line = serde_json::to_string(&request)? + "\n";
        let mut all = Journal::default();
        for journal in try_join_all(self.0.iter_mut().map(|process| process.ask(&line))).await? {
            all.append(journal);
        }
        Ok(all)
    }
}

struct ClientProcess {
    _child: Child,
    requests: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl ClientProcess {
    async fn start(xtask: &Path, plan: &Plan) -> Result<Self> {
        let mut child = Command::new(xtask)
            .args(["bench", "scale", "--run-clients", &serde_json::to_string(plan)?])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot run {}", xtask.display()))?;
        let mut process = Self {
            requests: child.stdin.take().context("a process without input")?,
            answers: BufReader::new(child.stdout.take().context("a process without output")?).lines(),
            _child: child,
        };
        let line = process.line().await?;
        ensure!(line == CONNECTED, "a process of clients has printed `{line}`");
        Ok(process)
    }

    async fn ask(&mut self, request: &str) -> Result<Journal> {
        self.requests.write_all(request.as_bytes()).await?;
        let answer: Result<Journal, String> = serde_json::from_str(&self.line().await?)?;
        answer.map_err(|cause| anyhow!(cause))
    }

    async fn line(&mut self) -> Result<String> {
        let line = self.answers.next_line().await?;
        line.context("a process of clients has ended; its message is above")
    }
}
