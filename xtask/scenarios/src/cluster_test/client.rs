//! Client on a host that runs no node.

use std::{path::PathBuf, process::Command, sync::Arc};

use rivven_cluster::NodeId;

use super::{context::Context, hosts::Host};

/// Host with the `rivven-node` program and a client certificate.
#[derive(Debug)]
pub(super) struct Shell {
    pub(super) host: Arc<Host>,
    binary: PathBuf,
    pub(super) tls_dir: PathBuf,
}

impl Shell {
    /// Adds the host to the network.
    pub(super) fn new(context: &Context<'_>) -> anyhow::Result<Self> {
        let authority = context.harness.dir().join("tls");
        let shell = Self {
            host: context.network()?.add_host("laptop")?,
            binary: context.harness.binary().to_owned(),
            tls_dir: authority.join("client-laptop"),
        };
        let mut issue = Command::new(&shell.binary);
        issue
            .args(["cert", "issue", "--client", "laptop", "--ca"])
            .arg(authority);
        shell.host.output(&mut issue)?;
        Ok(shell)
    }

    /// Runs `rivven-node kv` with the arguments `words` against node `through`, and returns its output.
    pub(super) fn kv(&self, words: &[&str], through: NodeId) -> anyhow::Result<String> {
        let mut command = Command::new(&self.binary);
        command.arg("kv").args(words).arg("--tls-dir").arg(&self.tls_dir);
        command.arg("--node").arg(format!("node-{through}:9093"));
        self.host.output(&mut command)
    }

    /// Runs the shell command `line`, in which `rivven-node` calls node `through`.
    pub(super) fn run(&self, line: &str, through: NodeId) -> anyhow::Result<()> {
        let define = format!(r#"rivven-node() {{ "$0" "$@" --tls-dir "$TLS" --node node-{through}:9093; }}"#);
        let mut bash = Command::new("bash");
        bash.arg("-c").arg(format!("{define}; {line}")).arg(&self.binary);
        self.host.output(bash.env("TLS", &self.tls_dir)).map(drop)
    }
}

/// Writes a key through each node, and reads it through every node.
pub(super) async fn run(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    let shell = Shell::new(context)?;
    let ids = context.harness.ids();
    let mut read = 0;
    for writer in &ids {
        let key = format!("laptop/{writer}");
        shell.kv(&["put", &key, "hello"], *writer)?;
        for reader in &ids {
            let found = shell.kv(&["get", &key], *reader)?;
            anyhow::ensure!(
                found.trim_end() == "hello",
                "{key} reads as {found:?} through node {reader}"
            );
            read += 1;
        }
    }
    context.floor("reads", read, ids.len() * ids.len())?;
    context.harness.stop_all().await
}
