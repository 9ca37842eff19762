//! [`Operator`]: runs the commands of `rivven-node` against the cluster, from the host of the clients.

use std::{path::PathBuf, process::Command, sync::Arc};

use anyhow::Result;
use rivven_node::harness::until;

use crate::cluster_test::{
    context::{Context, STEP_LIMIT, TOPIC},
    nemesis::{balancer::NODE_PORT, client_host::ClientHost, keys, records::GROUP, workload::Extra},
};

/// Start of the keys of the example `carts`.
const CARTS_PREFIX: &str = "carts/";

/// Keys that the nemesis and its probes write outside the pairs.
const SINGLE_KEYS: [&str; 3] = ["large", "probe", "after the faults"];

pub(super) struct Operator {
    clients: Arc<ClientHost>,
    binary: PathBuf,
    /// Directory of the cluster's files, which is the working directory of the commands.
    dir: PathBuf,
}

impl Operator {
    /// Issues the operator's certificate.
    pub(super) fn new(context: &Context<'_>, clients: &Arc<ClientHost>) -> Result<Self> {
        let operator = Self {
            clients: Arc::clone(clients),
            binary: context.binary.clone(),
            dir: context.harness.dir().to_owned(),
        };
        operator.run("cert issue --ca tls --operator ann")?;
        Ok(operator)
    }

    /// Runs `rivven-node` with the arguments `words`, and returns its output.
    pub(super) fn run(&self, words: &str) -> Result<String> {
        let mut command = Command::new(&self.binary);
        command.args(words.split(' ')).current_dir(&self.dir);
        // Without the environment, no saved context of the user can name another cluster.
        command.env_clear().env("HOME", &self.dir);
        command.env("RIVVEN_SERVER", format!("node-1:{NODE_PORT}"));
        command.env("RIVVEN_TLS_DIR", "tls/operator-ann");
        self.clients.shell.host.output(&mut command)
    }

    /// Repeats [`Self::run`] until it succeeds.
    pub(super) async fn retry(&self, words: &str) -> Result<String> {
        let attempt = || async { self.run(words).map_err(|error| format!("{error:#}")) };
        until(&format!("`{words}` succeeds"), 2 * STEP_LIMIT, attempt).await
    }

    /// Deletes the keys with their history, the records and the consumer group of a workload that has finished.
    pub(super) async fn delete_workload(&self, extra: Extra) -> Result<()> {
        // A member whose connection was half-open stays in the group until its session ends.
        self.retry(&format!("group delete {GROUP}")).await?;
        self.retry(&format!("topic trim {TOPIC} --before latest")).await?;
        let carts = extra.has_shards().then_some(CARTS_PREFIX);
        for prefix in carts.into_iter().chain([keys::PREFIX]) {
            self.retry(&format!("kv delete --prefix {prefix} --confirm {prefix}"))
                .await?;
        }
        self.clients.with_client(async |client| {
            let kv = client.kv();
            let mut revision = 0;
            for key in SINGLE_KEYS {
                revision = kv.delete(key).await?;
            }
            kv.compact(revision).await?;
            Ok(())
        })
    }
}
