//! Rolling upgrade while clients of both releases produce and consume.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rivven_admin::internal::ops;
use rivven_cluster::NodeId;
use rivven_node::harness::{Machine as _, STOP_GRACE, until};
use tokio::time::{Instant, sleep};

use super::finalize;
use crate::cluster_test::{
    client::Shell,
    context::{Context, PARTITIONS, STEP_LIMIT, TOPIC},
    nemesis::records::{enable, require_majority},
};

const SERVER: &str = "node-1:9093";

/// Pause between two rounds, in each of which both producers append to every partition.
const PAUSE: Duration = Duration::from_millis(300);

/// Longest time from the producers to both groups while all nodes run. A client that waits for a method which a node
/// lacks takes 5 s or more.
const MAX_DELAY: Duration = Duration::from_secs(4);

/// Upgrades node by node, goes back, and upgrades again. Then finalises the level, and cuts the power.
pub(in crate::cluster_test) async fn run(context: &mut Context<'_>) -> Result<()> {
    let previous = context.harness.binary().to_owned();
    let this = context.binary.clone();
    enable(context)?;
    context.formed().await?;
    context.create_topic().await?;
    require_majority(context).await?;
    let mut clients = Clients::start(context, &previous)?;
    clients.flow(context).await?;
    for program in [&this, &previous, &this] {
        for id in context.harness.ids() {
            clients.during(restart(context, id, program)).await?;
            let flowed = clients.flow(context).await;
            flowed.with_context(|| format!("after node {id} has started {}", program.display()))?;
        }
    }
    clients.during(finalize(context)).await?;
    clients.flow(context).await?;
    context.power_cut()?;
    clients.during(all_in_sync(context)).await?;
    clients.flow(context).await?;
    clients.finish(context)?;
    context.harness.stop_all().await
}

async fn restart(context: &mut Context<'_>, id: NodeId, program: &Path) -> Result<()> {
    let node = context.harness.node_mut(id)?;
    let status = node.terminate(STOP_GRACE).await?;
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
        let topic = admin
            .send(ops::Topic {
                name: TOPIC.to_owned(),
                ..Default::default()
            })
            .await
            .map_err(|error| error.to_string())?;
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

/// Command of `program` for the topic.
fn command(program: &Path, shell: &Shell, words: &str) -> Command {
    let mut command = Command::new(program);
    command
        .args(words.split(' '))
        .args([TOPIC, "--server", SERVER, "--timeout", "30s"]);
    command.arg("--tls-dir").arg(&shell.tls_dir);
    command
}

/// Producer and consumer of one release.
struct Pair {
    /// Name of the group, which is also in each record of the producer.
    name: &'static str,
    producer: Process,
    consumer: Process,
}

impl Pair {
    fn start(context: &Context<'_>, shell: &Shell, name: &'static str, program: &Path) -> Result<Self> {
        let start = |words: &str, file: &str| {
            let output = context.harness.dir().join(format!("{name}-{file}"));
            Process::start(shell, &mut command(program, shell, words), output)
        };
        Ok(Self {
            name,
            producer: start("produce --json", "produce.txt")?,
            consumer: start(&format!("consume --group {name}"), "consume.txt")?,
        })
    }
}

struct Clients {
    shell: Shell,
    pairs: [Pair; 2],
    rounds: usize,
}

impl Clients {
    fn start(context: &Context<'_>, previous: &Path) -> Result<Self> {
        let shell = Shell::new(context)?;
        let pairs = [
            Pair::start(context, &shell, "old", previous)?,
            Pair::start(context, &shell, "new", &context.binary)?,
        ];
        Ok(Self {
            shell,
            pairs,
            rounds: 0,
        })
    }

    fn send_round(&mut self) -> Result<()> {
        let json = |(partition, value): (usize, String)| {
            serde_json::json!({ "partition": partition, "key": "key", "value": value }).to_string()
        };
        for pair in &mut self.pairs {
            pair.producer
                .send(values(pair.name, self.rounds).enumerate().map(json))?;
        }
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
        for pair in &self.pairs {
            pair.consumer.has_printed(self.rounds).await?;
        }
        Ok(began.elapsed())
    }

    /// Checks that no append has failed, and that the log has each record once and in order.
    fn finish(mut self, context: &mut Context<'_>) -> Result<()> {
        for pair in &mut self.pairs {
            // Waiting closes the input.
            let status = pair.producer.child.wait()?;
            ensure!(status.success(), "a producer has ended with {status}");
        }
        let log = self
            .shell
            .host
            .output(&mut command(&context.binary, &self.shell, "consume --exit"))?;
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
