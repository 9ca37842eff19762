//! Client on a host that runs no node.

use std::{path::PathBuf, process::Command, sync::Arc, time::Duration};

use anyhow::ensure;
use rivven_cluster::{Client, ClientConfig, NodeId};
use rivven_transport::{CallCtx, methods};
use tokio::{
    runtime::{Builder, Handle},
    time::{Instant, sleep},
};

use super::{
    context::{Context, STEP_LIMIT},
    hosts::Host,
};

/// Time in which a new connection over TCP has found out that UDP reaches its node too.
const SETTLING_TIME: Duration = Duration::from_secs(2);

methods! {
    /// No node serves this, so a live one refuses it at once.
    Unserved = 0x8000, "unserved", Client, 0 => 0, () => ();
}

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

/// Writes a key through each node, and reads it through every node. Then a client loses the host of the leader.
pub(super) async fn run(context: &mut Context<'_>) -> anyhow::Result<()> {
    for node in context.harness.ids() {
        context.harness.configure(node, |config| {
            config.tcp_clients = Some(true);
            Ok(())
        })?;
    }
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
    let build = || Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = shell.host.inside(build)?;
    let lost = Box::pin(lose_leader(context, &shell, runtime.handle())).await;
    runtime.shutdown_background();
    lost?;
    context.harness.stop_all().await
}

/// Unplugs the leader's host under a client with default settings, which runs on `runtime`.
async fn lose_leader(context: &mut Context<'_>, shell: &Shell, runtime: &Handle) -> anyhow::Result<()> {
    let leader = context.harness.wait_leader(STEP_LIMIT).await?;
    let config = ClientConfig::new(&shell.tls_dir, [format!("node-{leader}:9093").parse()?]);
    let connect = async move {
        let client = Box::pin(Client::connect(config)).await?;
        client.kv().put("laptop/before", "").await?;
        sleep(SETTLING_TIME).await;
        anyhow::Ok(client)
    };
    let client = runtime.spawn(connect).await??;

    context.network()?.unplug(&*context.host(leader)?)?;
    let began = Instant::now();
    let call_and_write = async move {
        let called = Box::pin(client.call::<Unserved>(leader, &(), CallCtx::timeout(STEP_LIMIT))).await;
        let noticed = began.elapsed();
        let cause = called.err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(
            cause.contains("no probe over UDP"),
            "the client has not used TCP, or has waited for its long silence: {cause}"
        );
        let kv = client.kv_exactly_once().with_timeout(STEP_LIMIT);
        kv.put("laptop/after", "").await?;
        anyhow::Ok(noticed)
    };
    let noticed = runtime.spawn(call_and_write).await??;
    context.facts.time("client notices a vanished leader", noticed);
    context.facts.time("client writes again", began.elapsed());
    context.network()?.plug_in(&*context.host(leader)?)?;
    let ids = context.harness.ids();
    context.harness.wait_ready(&ids, STEP_LIMIT).await
}
