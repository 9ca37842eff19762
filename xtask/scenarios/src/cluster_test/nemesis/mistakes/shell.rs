//! [`Shell`]: runs `rivven-node` as the operator does, and keeps a transcript.

use std::{
    cell::RefCell,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rivven_node::harness::Machine as _;
use serde_json::Value;
use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep};

use crate::cluster_test::hosts::Host;

/// Time after which a command is killed.
const COMMAND_LIMIT: Duration = Duration::from_secs(40);
/// Interval at which a command is checked for its end.
const EXIT_POLL: Duration = Duration::from_millis(20);

pub(super) struct Shell {
    /// Host of the clients and of the operator, which sees the disks of all nodes.
    pub(super) laptop: Arc<Host>,
    /// Directory of the operator's certificate.
    pub(super) tls_dir: PathBuf,
    /// Path of `rivven-node`.
    binary: PathBuf,
    home: PathBuf,
    began: Instant,
    transcript: RefCell<String>,
}

/// Result of a command.
pub(super) struct Output {
    is_success: bool,
    /// Standard output; null if it is no JSON.
    pub(super) json: Value,
    errors: String,
}

impl Shell {
    pub(super) fn new(laptop: Arc<Host>, binary: &Path, home: &Path) -> Self {
        Self {
            laptop,
            tls_dir: PathBuf::new(),
            binary: binary.to_owned(),
            home: home.to_owned(),
            began: Instant::now(),
            transcript: RefCell::default(),
        }
    }

    /// Runs a command line on the laptop, in which `rivven-node` asks `server`. It must succeed. Returns its JSON.
    pub(super) async fn run(&self, server: Option<&Host>, line: &str) -> Result<Value> {
        self.note(&format!("$ {line}"));
        let output = self.execute(&self.laptop, server, line).await?;
        ensure!(output.is_success, "`{line}` failed: {}", output.errors.trim_end());
        Ok(output.json)
    }

    /// Runs a command line on `host`, without a line in the transcript.
    pub(super) async fn execute(&self, host: &Host, server: Option<&Host>, line: &str) -> Result<Output> {
        let arguments = line
            .strip_prefix("rivven-node ")
            .context("not a command of rivven-node")?;
        let mut command = Command::new(&self.binary);
        // Without the environment, no saved context of the user can name another cluster.
        command
            .args(arguments.split_whitespace())
            .args(["-o", "json"])
            .env_clear()
            .env("HOME", &self.home);
        if let Some(server) = server {
            command.env("RIVVEN_SERVER", server.quic().to_string());
            command.env("RIVVEN_TLS_DIR", &self.tls_dir);
        }
        let output = NamedTempFile::new()?;
        let errors = NamedTempFile::new()?;
        command
            .stdin(Stdio::null())
            .stdout(output.as_file().try_clone()?)
            .stderr(errors.as_file().try_clone()?);
        let mut child = host.spawn(&mut command)?;
        let deadline = Instant::now() + COMMAND_LIMIT;
        while child.try_wait()?.is_none() && Instant::now() < deadline {
            sleep(EXIT_POLL).await;
        }
        child.kill()?;
        Ok(Output {
            is_success: child.wait()?.success(),
            json: serde_json::from_slice(&fs::read(output.path())?).unwrap_or_default(),
            errors: fs::read_to_string(errors.path())?,
        })
    }

    /// Adds a line to the transcript.
    pub(super) fn note(&self, text: &str) {
        let seconds = self.began.elapsed().as_secs_f64();
        self.transcript
            .borrow_mut()
            .push_str(&format!("{seconds:>5.1} s: {text}\n"));
    }

    pub(super) fn transcript(&self) -> String {
        self.transcript.borrow().clone()
    }
}
