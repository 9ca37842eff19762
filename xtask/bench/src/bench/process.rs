//! Child processes of a benchmark: hidden subcommands of this program, or other programs.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};
use xtask_support::{program, usage};

/// Running process, killed on drop.
#[derive(Debug)]
pub(super) struct Process {
    command: Box<Command>,
    child: Child,
    id: u32,
}

impl Process {
    /// Starts a hidden subcommand, and waits for its first line of output.
    pub(super) async fn start(command: &str, args: &[String]) -> Result<(Self, String)> {
        let mut program = Command::new(std::env::current_exe()?);
        let mut child = program
            .arg(command)
            .args(args)
            // Kept open: the process ends when its standard input is closed.
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let out = child.stdout.take().context("a process without output")?;
        let mut line = String::new();
        BufReader::new(out).read_line(&mut line).await?;
        let id = child
            .id()
            .context("a process ended at once; its message is above")?;
        let command = Box::new(program);
        Ok((Self { command, child, id }, line))
    }

    /// Starts another program, which writes its output to the file `log`.
    pub(super) fn start_program(program: &Path, args: &[String], log: &Path) -> Result<Self> {
        let log = File::create(log)?;
        let mut command = Box::new(Command::new(program));
        let child = command
            .args(args)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot run {}", program.display()))?;
        let id = child.id().context("a process ended at once")?;
        Ok(Self { command, child, id })
    }

    /// Waits for the end of the process, and starts it with the same arguments.
    pub(super) async fn start_again(&mut self) -> Result<()> {
        self.child.wait().await?;
        self.child = self.command.spawn()?;
        self.id = self.child.id().context("a process ended at once")?;
        Ok(())
    }

    /// Sends SIGTERM, and waits up to `grace` for the end of the process.
    pub(super) async fn terminate(&mut self, grace: Duration) -> Result<()> {
        kill(Pid::from_raw(i32::try_from(self.id)?), Signal::SIGTERM)?;
        let ended = timeout(grace, self.child.wait()).await;
        ended.with_context(|| format!("a process still runs {grace:?} after SIGTERM"))??;
        Ok(())
    }

    /// Sends SIGKILL, without waiting for the end of the process.
    pub(super) fn kill(&mut self) -> Result<()> {
        Ok(self.child.start_kill()?)
    }

    pub(super) fn has_ended(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }

    /// Waits for the end of the process, which can be started again.
    pub(super) async fn wait(&mut self) -> Result<()> {
        self.child.wait().await?;
        Ok(())
    }

    /// Waits for the end of the process.
    pub(super) async fn gone(mut self) -> Result<()> {
        self.wait().await
    }

    /// Process id.
    pub(super) const fn id(&self) -> u32 {
        self.id
    }

    /// CPU time so far, if the system reports it.
    pub(super) fn cpu(&self) -> Option<Duration> {
        usage::cpu_ns_of(self.id).map(Duration::from_nanos)
    }
}

/// Absolute path of the `rivven-node` program that was `given`, or else of one that is built like this program.
pub(super) fn node_program(root: &Path, given: Option<&Path>) -> Result<PathBuf> {
    let profile = if cfg!(debug_assertions) { "sweep" } else { "dist" };
    let binary = match given {
        // Hosts have other working directories.
        Some(binary) => std::path::absolute(binary)?,
        None => program::build(root, "rivven-node", Some(profile))?,
    };
    ensure!(binary.is_file(), "there is no program {}", binary.display());
    Ok(binary)
}

/// Allows as many open files as the system does, also to the child processes. Each client or process needs three.
pub(super) fn raise_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        println!("the limit of open files stays as it is: {error}");
    }
}
