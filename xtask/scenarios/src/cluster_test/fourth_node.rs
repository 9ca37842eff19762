//! A fourth node joins three whose topics differ a thousandfold in size, and a rebalance runs under appends.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::future::try_join_all;
use rivven_admin::internal::{ConfigureBody, CreateTopicBody, Json, RebalanceBody, ops};
use rivven_cluster::{Client, ClientConfig, NodeId};
use rivven_log::{LogClient, PartitionLog};
use rivven_node::harness::until;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    client::Shell,
    context::{Context, PARTITIONS, STEP_LIMIT},
};

/// Name of each topic, and the size of its records. Partitions have 20 to 75 of them.
const TOPICS: [(&str, usize); 4] = [("tiny", 50), ("small", 500), ("medium", 5_000), (LARGE, 50_000)];
const LARGE: &str = "large";

const BATCH_BYTES: usize = 200_000;

/// Rate of each node, at which the copies take about [`QUIET_TIME`].
const RATE: &str = "400kB";

/// Time for which appends are measured before the rebalance, and again after it.
const QUIET_TIME: Duration = Duration::from_secs(20);

/// Pause of the writer of each partition.
const PAUSE: Duration = Duration::from_millis(200);

/// Fewest appends that tell a 99th percentile.
const MIN_APPENDS: usize = 500;

struct Append {
    began: Instant,
    took: Duration,
}

/// Ends the writers when it is dropped.
#[derive(Default)]
struct Stop(Arc<AtomicBool>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

pub(super) async fn run(context: &mut Context<'_>) -> Result<()> {
    ensure!(
        context.harness.ids().len() == 3,
        "the scenario begins with three nodes"
    );
    (1..=3).try_for_each(|node| configure(context, node))?;
    context.formed().await?;
    let mut admin = context.harness.client(1)?.with_timeout(STEP_LIMIT);
    for (name, _) in TOPICS {
        let topic = CreateTopicBody {
            name: name.into(),
            partitions: PARTITIONS,
            replication_factor: Some(3),
            ..Default::default()
        };
        admin
            .send(ops::CreateTopic {
                body: Json::new(&topic),
            })
            .await?;
    }
    let stop = Stop::default();
    let writers = start_writers(context, Arc::clone(&stop.0)).await?;
    context.harness.add(4)?;
    configure(context, 4)?;
    context.harness.node_mut(4)?.start()?;
    context.harness.wait_ready(&[4], STEP_LIMIT).await?;
    settled_sizes(context).await?;
    context
        .harness
        .client(1)?
        .with_timeout(STEP_LIMIT)
        .send(ops::Configure {
            body: Json::new(&ConfigureBody {
                settings: [("copy-bytes-per-second".into(), Some(RATE.into()))].into(),
            }),
        })
        .await?;

    let measured_from = Instant::now();
    sleep(QUIET_TIME).await;
    let sent_before = sent_bytes(context).await?;
    let began = Instant::now();
    let plan = context
        .harness
        .client(1)?
        .with_timeout(STEP_LIMIT)
        .send(ops::StartRebalance::default())
        .await?;
    context.floor("copies", plan.replica_moves.try_into()?, TOPICS.len())?;
    settled_sizes(context).await?;
    let ended = Instant::now();
    let sent = sent_bytes(context).await? - sent_before;
    sleep(QUIET_TIME).await;
    drop(stop);
    let mut appends = writers.join().map_err(|_| anyhow!("a writer has panicked"))??;
    appends.retain(|append| append.began >= measured_from);
    let (during, quiet): (Vec<_>, Vec<_>) = appends
        .into_iter()
        .partition(|append| (began..ended).contains(&append.began));

    let sizes = settled_sizes(context).await?;
    // The new node lacked the mean, so that much had to move.
    let mean = (sizes.iter().sum::<u64>() / 4).max(1);
    let fullest_percent = (sizes.iter().max().unwrap_or(&0) * 100).div_ceil(mean);
    let sent_percent = (sent * 100).div_ceil(mean);
    context.facts.time("rebalance", ended - began);
    context.facts.count("mean MiB", (mean >> 20).try_into()?);
    context
        .facts
        .count("fullest % of mean", fullest_percent.try_into()?);
    context.floor("sent % of needed", sent_percent.try_into()?, 70)?;
    context.floor("appends", during.len().min(quiet.len()), MIN_APPENDS)?;
    context.facts.time(
        "longest during",
        during.iter().map(|append| append.took).max().unwrap_or_default(),
    );
    let [quiet, during] = [quiet, during].map(p99);
    context.facts.time("p99 quiet", quiet);
    context.facts.time("p99 during", during);
    ensure!(fullest_percent <= 110, "the nodes have {sizes:?} bytes");
    ensure!(
        sent_percent <= 120,
        "{sent} bytes were sent, and {mean} had to move"
    );
    ensure!(
        during <= 2 * quiet,
        "the p99 of appends rose from {quiet:?} to {during:?}"
    );
    context.harness.stop_all().await
}

fn configure(context: &Context<'_>, node: NodeId) -> Result<()> {
    context.harness.configure(node, |config| {
        config.records.enabled = Some(true);
        // An election on a busy machine would decide the latency.
        config.raft.election_timeout_min_ms = Some(2_000);
        config.raft.election_timeout_max_ms = Some(4_000);
        config.gossip.protocol_period_ms = None;
        config.gossip.suspect_timeout_ms = None;
        Ok(())
    })
}

/// Fills the topics. Then appends to each partition of the largest until `stopped`.
async fn start_writers(
    context: &Context<'_>,
    stopped: Arc<AtomicBool>,
) -> Result<thread::JoinHandle<Result<Vec<Append>>>> {
    let shell = Shell::new(context)?;
    let config = ClientConfig::new(&shell.tls_dir, vec!["node-1:9093".parse()?]);
    let (filled, is_filled) = oneshot::channel();
    let write = async move || -> Result<Vec<Append>> {
        let client = Box::pin(Client::connect(config)).await?;
        let logs = LogClient::from(&client).with_timeout(STEP_LIMIT);
        for (name, bytes) in TOPICS {
            for log in logs.partitions(name).await? {
                let records = vec!["x".repeat(bytes); 20 + 5 * log.partition() as usize];
                for batch in records.chunks(BATCH_BYTES / bytes) {
                    log.append_all(batch.to_vec()).await?;
                }
            }
        }
        let _ = filled.send(());
        let large = logs.partitions(LARGE).await?;
        let appends = try_join_all(large.iter().map(|log| append_until(log, &stopped))).await?;
        Ok(appends.into_iter().flatten().collect())
    };
    let writers = thread::Builder::new()
        .name("writers".into())
        .spawn(move || -> Result<Vec<Append>> {
            shell.host.inside(|| {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()?;
                Ok(runtime.block_on(write()))
            })?
        })?;
    match is_filled.await {
        Ok(()) => Ok(writers),
        Err(_) => Err(writers
            .join()
            .ok()
            .and_then(Result::err)
            .context("a writer has panicked")?),
    }
}

async fn append_until(log: &PartitionLog, stopped: &AtomicBool) -> Result<Vec<Append>> {
    let mut appends = Vec::new();
    while !stopped.load(Relaxed) {
        let began = Instant::now();
        log.append("x".repeat(100)).await?;
        appends.push(Append {
            began,
            took: began.elapsed(),
        });
        sleep(PAUSE).await;
    }
    Ok(appends)
}

/// Sizes of the four stores, once nothing is left to copy.
async fn settled_sizes(context: &Context<'_>) -> Result<Vec<u64>> {
    let harness = &context.harness;
    until("nothing is left to copy", 6 * STEP_LIMIT, || async move {
        sleep(Duration::from_millis(500)).await;
        let mut admin = harness.client(1).map_err(|error| error.to_string())?;
        let (_, text) = admin
            .text("/v1/rebalance")
            .await
            .map_err(|error| error.to_string())?;
        let RebalanceBody { rebalance, nodes, .. } = serde_json::from_str(&text).map_err(|_| text.clone())?;
        let is_settled =
            rebalance.is_none() && nodes.len() == 4 && nodes.iter().all(|node| node.replicas_left == 0);
        is_settled
            .then(|| nodes.iter().map(|node| node.bytes).collect())
            .ok_or(text)
    })
    .await
}

/// Stored bytes that all leaders have sent to other replicas.
async fn sent_bytes(context: &Context<'_>) -> Result<u64> {
    let mut sum = 0;
    for node in context.harness.ids() {
        let (_, text) = context
            .harness
            .client(node)?
            .with_timeout(STEP_LIMIT)
            .text("/metrics")
            .await?;
        for line in text
            .lines()
            .filter(|line| line.starts_with("rivven_stream_catch_up_bytes_total"))
        {
            sum += line.rsplit(' ').next().unwrap_or_default().parse::<u64>()?;
        }
    }
    Ok(sum)
}

fn p99(mut appends: Vec<Append>) -> Duration {
    appends.sort_by_key(|append| append.took);
    appends
        .get(appends.len() * 99 / 100)
        .map_or(Duration::ZERO, |append| append.took)
}
