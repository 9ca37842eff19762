//! Child process that runs `rivven-node run`.

use std::{
    fs::File,
    io,
    net::SocketAddr,
    panic::{RefUnwindSafe, UnwindSafe},
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, ExitStatus, Stdio},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::Context as _;
#[cfg(unix)]
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rivven_admin::AdminToken;
use rivven_cluster::NodeId;
use tokio::time::Instant;

use super::Machine;
use crate::client::AdminClient;

/// Interval at which a child is checked for its end.
const EXIT_POLL: Duration = Duration::from_millis(5);
/// Prefix of the environment variables that a child does not inherit, because they would change its settings.
/// `RIVVEN_LOG` is inherited.
const CLEARED_PREFIX: &str = "RIVVEN_";

/// Program, files and addresses of a node.
#[derive(Clone, Debug)]
pub struct NodeSpec {
    /// Id of the node.
    pub node_id: NodeId,
    /// Path of `rivven-node`, or of a program that is built on [`main`](crate::main).
    pub binary: PathBuf,
    /// Configuration file.
    pub config: PathBuf,
    /// Data directory.
    pub data_dir: PathBuf,
    /// File that receives all output; restarts append to it.
    pub log: PathBuf,
    /// Address of the admin API.
    pub admin: SocketAddr,
    /// Address of the health endpoints.
    pub health: SocketAddr,
}

/// Node that runs as a child of this process, or is stopped.
///
/// Dropping it kills the child and waits for its end. The child also ends when this process ends in any way, because
/// it watches its standard input.
#[derive(Debug)]
pub struct NodeProcess {
    spec: NodeSpec,
    /// Machine of the node; `None` for this process's own network.
    machine: Option<Arc<dyn Machine>>,
    /// Whether the node runs without the parts that its program adds.
    is_bare: bool,
    running: Option<Running>,
}

// A panic in a method of the machine leaves the node stopped or running, as an error does.
impl UnwindSafe for NodeProcess {}
impl RefUnwindSafe for NodeProcess {}

#[derive(Debug)]
struct Running {
    child: Child,
    /// Standard input of the child. The system closes it when this process ends, and the child then ends too.
    #[cfg_attr(unix, expect(dead_code, reason = "only the system closes it"))]
    stdin: Mutex<Option<ChildStdin>>,
    /// Admin token as it was last read. The process keeps it even if its disk fails.
    token: Mutex<Option<AdminToken>>,
}

impl NodeProcess {
    /// Creates a node without starting it.
    #[must_use]
    pub const fn new(spec: NodeSpec) -> Self {
        Self {
            spec,
            machine: None,
            is_bare: false,
            running: None,
        }
    }

    /// Selects the machine that runs the node.
    #[must_use]
    pub fn on(mut self, machine: Arc<dyn Machine>) -> Self {
        self.machine = Some(machine);
        self
    }

    /// Program, files and addresses of the node.
    #[must_use]
    pub const fn spec(&self) -> &NodeSpec {
        &self.spec
    }

    /// Uses the program `binary` from the next start on.
    pub fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.spec.binary);
    }

    /// Leaves out the parts that the program adds, from the next start on.
    pub(crate) const fn set_bare(&mut self) {
        self.is_bare = true;
    }

    /// Process id, if the process runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.running.as_ref().map(|running| running.child.id())
    }

    /// Client of the node's admin API, with its admin token.
    #[must_use]
    pub fn client(&self) -> AdminClient {
        let client = self.client_at(self.spec.admin);
        let mut token = AdminToken::load(&token_path(&self.spec.data_dir)).ok();
        if let Some(running) = &self.running {
            let mut last = running.token.lock().unwrap_or_else(PoisonError::into_inner);
            token = token.or_else(|| last.take());
            last.clone_from(&token);
        }
        match token {
            Some(token) => client.with_harness_token(token.reveal()),
            None => client.with_named_token(),
        }
    }

    /// Client of the node's admin API that presents `token`, even if the node does not know it.
    #[must_use]
    pub fn client_with(&self, token: &str) -> AdminClient {
        self.client_at(self.spec.admin).with_harness_token(token)
    }

    /// Client of the node's health endpoints.
    #[must_use]
    pub fn health(&self) -> AdminClient {
        self.client_at(self.spec.health)
    }

    fn client_at(&self, address: SocketAddr) -> AdminClient {
        let client = AdminClient::new(address);
        match self.machine.clone() {
            Some(machine) => client.with_sockets(Arc::new(move |address| machine.socket(address))),
            None => client,
        }
    }

    /// Starts the process, without waiting until it serves requests.
    pub fn start(&mut self) -> anyhow::Result<()> {
        anyhow::ensure!(self.running.is_none(), "node {} runs already", self.spec.node_id);
        let log = File::options().create(true).append(true).open(&self.spec.log);
        let log = log.with_context(|| format!("cannot write {}", self.spec.log.display()))?;
        let mut command = Command::new(&self.spec.binary);
        command
            .arg("run")
            .arg("--config")
            .arg(&self.spec.config)
            .arg("--end-with-stdin")
            .args(self.is_bare.then_some("--bare"))
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with(CLEARED_PREFIX) && name != "RIVVEN_LOG" {
                command.env_remove(name);
            }
        }
        // A process group of its own: Ctrl-C in the terminal reaches only this process, which then stops the child.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let started = match &self.machine {
            Some(machine) => machine.spawn(&mut command),
            None => command.spawn(),
        };
        let mut child = started.with_context(|| format!("cannot start {}", self.spec.binary.display()))?;
        let stdin = Mutex::new(child.stdin.take());
        self.running = Some(Running {
            child,
            stdin,
            token: Mutex::default(),
        });
        Ok(())
    }

    /// Sends SIGKILL, and waits for the end of the process. Returns the time of the signal.
    pub fn kill(&mut self) -> anyhow::Result<Instant> {
        let at = self.signal_kill()?;
        let mut running = self.running.take().context("the node does not run")?;
        running.child.wait()?;
        Ok(at)
    }

    /// Sends SIGKILL without waiting. Returns the time of the signal.
    pub fn signal_kill(&mut self) -> anyhow::Result<Instant> {
        let running = self.running.as_mut().context("the node does not run")?;
        let at = Instant::now();
        running.child.kill()?;
        Ok(at)
    }

    /// Sends SIGTERM, and waits up to `grace` for the end of the process; then kills it.
    pub async fn terminate(&mut self, grace: Duration) -> anyhow::Result<ExitStatus> {
        self.signal_stop()?;
        match self.wait_exit(grace).await {
            Ok(status) => Ok(status),
            Err(error) => {
                self.kill()?;
                Err(error.context("SIGTERM had no effect; killed"))
            }
        }
    }

    /// Waits up to `grace` for the process to end by itself.
    pub async fn wait_exit(&mut self, grace: Duration) -> anyhow::Result<ExitStatus> {
        let deadline = Instant::now() + grace;
        let running = self.running.as_mut().context("the node does not run")?;
        loop {
            if let Some(status) = running.child.try_wait()? {
                self.running = None;
                return Ok(status);
            }
            if Instant::now() >= deadline {
                anyhow::bail!("node {} still runs after {grace:?}", self.spec.node_id);
            }
            tokio::time::sleep(EXIT_POLL).await;
        }
    }

    /// Returns `true` if the process runs. Reaps a process that has ended by itself.
    pub fn is_running(&mut self) -> bool {
        let ended = self
            .running
            .as_mut()
            .is_some_and(|running| !matches!(running.child.try_wait(), Ok(None)));
        if ended {
            self.running = None;
        }
        self.running.is_some()
    }

    /// Output of the node so far.
    pub fn log_text(&self) -> io::Result<String> {
        std::fs::read(&self.spec.log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Asks the process to stop in order, without waiting: with SIGTERM on Unix, and elsewhere by closing its standard
    /// input.
    pub fn signal_stop(&self) -> anyhow::Result<()> {
        cfg_select! {
            unix => {
                self.signal(Signal::SIGTERM)
            }
            _ => {
                let running = self.running.as_ref().context("the node does not run")?;
                let stdin = running.stdin.lock();
                drop(stdin.unwrap_or_else(std::sync::PoisonError::into_inner).take());
                Ok(())
            }
        }
    }

    /// Suspends the process with SIGSTOP, like a suspended machine. [`Self::resume`] continues it.
    #[cfg(unix)]
    pub fn pause(&self) -> anyhow::Result<()> {
        self.signal(Signal::SIGSTOP)
    }

    /// Continues a suspended process.
    #[cfg(unix)]
    pub fn resume(&self) -> anyhow::Result<()> {
        self.signal(Signal::SIGCONT)
    }

    #[cfg(unix)]
    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.pid().context("the node does not run")?;
        kill(Pid::from_raw(i32::try_from(pid)?), signal)?;
        Ok(())
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Some(mut running) = self.running.take() {
            let _ = running.child.kill();
            let _ = running.child.wait();
        }
    }
}

/// Path of the admin token in a data directory.
#[must_use]
pub fn token_path(data_dir: &Path) -> PathBuf {
    data_dir.join("admin.token")
}
