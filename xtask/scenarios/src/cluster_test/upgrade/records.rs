//! Rolling upgrade while clients of both releases produce and consume.
//!
//! `rivven-node` of release 0.1.2 stores no records, so its Kafka front stands in for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rivven_cluster::NodeId;
use rivven_node::harness::{Machine as _, STOP_GRACE, until};
use tokio::time::{Instant, sleep};
use xtask_support::program;

use super::FIRST_WITH_RECORDS;
use crate::cluster_test::{
    client::Shell,
    context::{Context, PARTITIONS, STEP_LIMIT, TOPIC},
    kafka,
    nemesis::records::require_majority,
};

const OLD_CLIENT: &str = "tests/released/stream_client.rs";
const SERVER: &str = "node-1:9093";

/// Pause between two rounds, in each of which both producers append to every partition.
const PAUSE: Duration = Duration::from_millis(300);

/// Longest time from the producers to both groups while all nodes run. A client that waits for a method which a node
/// lacks takes 5 s or more.
const MAX_DELAY: Duration = Duration::from_secs(4);

/// Upgrades node by node, goes back, and upgrades again. Then finalises the level, sends keys, and cuts the power.
pub(in crate::cluster_test) async fn run(context: &mut Context<'_>) -> Result<()> {
    let (old_node, old_client) = build_previous(context.root)?;
    let this = context.binary.clone();
    for id in context.harness.ids() {
        context.harness.node_mut(id)?.set_binary(&old_node);
    }
    context.formed().await?;
    context.create_topic().await?;
    require_majority(context).await?;
    let mut clients = Clients::start(context, &old_client)?;
    clients.flow(context).await?;
    for program in [&this, &old_node, &this] {
        for id in context.harness.ids() {
            clients.during(restart(context, id, program)).await?;
            let flowed = clients.flow(context).await;
            flowed.with_context(|| format!("after node {id} has started {}", program.display()))?;
        }
    }
    let mut admin = context.harness.node(1)?.client();
    clients
        .during(async { Ok(admin.finalize_feature("rivven", 7).await.map(drop)?) })
        .await?;
    clients.key = Some("key");
    clients.flow(context).await?;
    context.power_cut()?;
    clients.during(all_in_sync(context)).await?;
    clients.flow(context).await?;
    clients.finish(context)?;
    context.harness.stop_all().await
}

/// Builds the node and the client of the previous release.
fn build_previous(root: &Path) -> Result<(PathBuf, PathBuf)> {
    let programs = program::check_out(root, FIRST_WITH_RECORDS)?.join("tests/kafka/src/bin");
    fs::create_dir_all(&programs)?;
    fs::copy(root.join(OLD_CLIENT), programs.join("stream-client.rs"))?;
    let (node, feature) = kafka::PROGRAM;
    let build = |name| program::build_commit(root, FIRST_WITH_RECORDS, name, &["--features", feature]);
    Ok((build(node)?, build("stream-client")?))
}

async fn restart(context: &mut Context<'_>, id: NodeId, program: &Path) -> Result<()> {
    context.harness.configure(id, |config| {
        config.records.enabled = (program == context.binary).then_some(true);
        Ok(())
    })?;
    let node = context.harness.node_mut(id)?;
    // The Kafka front does not handle SIGTERM.
    kill(
        Pid::from_raw(node.pid().context("the node has ended")?.try_into()?),
        Signal::SIGINT,
    )?;
    let status = node.wait_exit(STOP_GRACE).await?;
    ensure!(status.success(), "node {id} ended with {status}");
    node.set_binary(program);
    node.start()?;
    all_in_sync(context).await
}

async fn all_in_sync(context: &Context<'_>) -> Result<()> {
    let harness = &context.harness;
    let ids = &context.harness.ids();
    harness.wait_ready(ids, STEP_LIMIT).await?;
    until("all replicas are in sync", 2 * STEP_LIMIT, || async move {
        let mut admin = harness.client(1).map_err(|error| error.to_string())?;
        let topic = admin.topic(TOPIC).await.map_err(|error| error.to_string())?;
        let late = topic.partitions.iter().find(|of| of.isr.len() < ids.len());
        late.map_or(Ok(()), |late| Err(format!("{late:?}")))
    })
    .await
}

/// Client process, which is killed when this is dropped.
struct Process {
    child: Child,
    output: PathBuf,
}

impl Process {
    fn start(shell: &Shell, command: &mut Command, output: PathBuf) -> Result<Self> {
        let child = shell
            .host
            .spawn(command.stdin(Stdio::piped()).stdout(File::create(&output)?))?;
        Ok(Self { child, output })
    }

    fn send(&mut self, lines: impl Iterator<Item = String>) -> Result<()> {
        let input = self.child.stdin.as_mut().context("the input is closed")?;
        let text = String::from_iter(lines.map(|line| line + "\n"));
        input.write_all(text.as_bytes()).context("a producer has ended")
    }

    /// Waits until a consumer has printed all records of the first `rounds`.
    async fn has_printed(&self, rounds: usize) -> Result<()> {
        until(
            &format!("{} has all records", self.output.display()),
            STEP_LIMIT,
            || async move {
                let text = fs::read_to_string(&self.output).map_err(|error| error.to_string())?;
                let printed = BTreeSet::from_iter(text.lines());
                let mut sent = (0..rounds).flat_map(|round| values("old", round).chain(values("new", round)));
                sent.find(|value| !printed.contains(value.as_str()))
                    .map_or(Ok(()), Err)
            },
        )
        .await
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Records of one producer in one round, by partition.
fn values(producer: &str, round: usize) -> impl Iterator<Item = String> {
    (0..PARTITIONS).map(move |partition| format!("{partition} {producer} {round}"))
}

/// Command of this release for the topic.
fn command(context: &Context<'_>, shell: &Shell, words: &str) -> Command {
    let mut command = Command::new(&context.binary);
    command
        .args(words.split(' '))
        .args([TOPIC, "--server", SERVER, "--timeout", "30s"]);
    command.arg("--tls-dir").arg(&shell.tls_dir);
    command
}

struct Clients {
    shell: Shell,
    /// Producer and consumer of the previous release.
    old: Process,
    producer: Process,
    consumer: Process,
    /// Key of the records of `producer`.
    key: Option<&'static str>,
    rounds: usize,
}

impl Clients {
    fn start(context: &Context<'_>, old: &Path) -> Result<Self> {
        let shell = Shell::new(context)?;
        let start =
            |command: &mut Command, name| Process::start(&shell, command, context.harness.dir().join(name));
        Ok(Self {
            old: start(
                Command::new(old).arg(&shell.tls_dir).arg(SERVER),
                "old-client.txt",
            )?,
            producer: start(&mut command(context, &shell, "produce --json"), "produce.txt")?,
            consumer: start(
                &mut command(context, &shell, "consume --group new"),
                "consume.txt",
            )?,
            shell,
            key: None,
            rounds: 0,
        })
    }

    fn send_round(&mut self) -> Result<()> {
        let json = |(partition, value)| serde_json::json!({ "partition": partition, "key": self.key, "value": value });
        self.producer.send(
            values("new", self.rounds)
                .enumerate()
                .map(|record| json(record).to_string()),
        )?;
        self.old.send(values("old", self.rounds))?;
        self.rounds += 1;
        Ok(())
    }

    /// Sends rounds until `step` has ended.
    async fn during(&mut self, step: impl Future<Output = Result<()>>) -> Result<()> {
        let mut step = Box::pin(step);
        loop {
            self.send_round()?;
            tokio::select! {
                ended = &mut step => return ended,
                () = sleep(PAUSE) => {}
            }
        }
    }

    /// Waits until both groups have caught up, and checks the delay of further rounds.
    async fn flow(&mut self, context: &mut Context<'_>) -> Result<()> {
        self.round_trip().await?;
        for _ in 0..3 {
            let delay = self.round_trip().await?;
            context.facts.time("delay", delay);
            ensure!(
                delay < MAX_DELAY,
                "records have reached the groups only after {delay:?}"
            );
        }
        Ok(())
    }

    async fn round_trip(&mut self) -> Result<Duration> {
        let began = Instant::now();
        self.send_round()?;
        self.old.has_printed(self.rounds).await?;
        self.consumer.has_printed(self.rounds).await?;
        Ok(began.elapsed())
    }

    /// Checks that no append has failed, and that the log has each record once and in order.
    fn finish(mut self, context: &mut Context<'_>) -> Result<()> {
        for producer in [&mut self.old, &mut self.producer] {
            // Waiting closes the input.
            let status = producer.child.wait()?;
            ensure!(status.success(), "a producer has ended with {status}");
        }
        let log = self
            .shell
            .host
            .output(&mut command(context, &self.shell, "consume --exit"))?;
        context.facts.count("records", log.lines().count());
        check(&log, self.rounds)
    }
}

fn check(log: &str, rounds: usize) -> Result<()> {
    let mut found = BTreeMap::<_, Vec<usize>>::new();
    for line in log.lines() {
        let (source, round) = line
            .rsplit_once(' ')
            .with_context(|| format!("nobody has sent `{line}`"))?;
        found.entry(source).or_default().push(round.parse()?);
    }
    ensure!(
        found.len() == 2 * PARTITIONS as usize,
        "the log has only {:?}",
        found.keys()
    );
    let wrong = found
        .iter()
        .find(|(_, found)| !found.iter().copied().eq(0..rounds));
    ensure!(wrong.is_none(), "of {rounds} rounds, the log has {wrong:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_doubled_and_reordered_records_are_found() {
        let passes = |rounds: &[usize]| {
            let lines = rounds
                .iter()
                .flat_map(|round| values("old", *round).chain(values("new", *round)));
            check(&Vec::from_iter(lines).join("\n"), 2).is_ok()
        };
        let logs = [&[0, 1][..], &[], &[0], &[0, 1, 1], &[1, 0]];
        assert_eq!(logs.map(passes), [true, false, false, false, false]);
    }
}
