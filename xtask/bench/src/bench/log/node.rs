//! Node of the benchmark: a process that runs a [`Log`] on a [`SegmentStore`], with the profile `local`.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, Result};
use rivven_admin::MetricsRecorder;
use rivven_cluster::{Cluster, ClusterConfig, NodeId, Profile, TopicSpec, topics::PartitionMap};
use rivven_log::{Log, LogObserver, LogOptions, SegmentStore};
use rivven_transport::{Rejection, identity::Roles, methods};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;

use crate::bench::raft::node::counted;

/// Name of the only topic.
pub(super) const TOPIC: &str = "bench";

/// Identity and settings of a node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Directory of a development cluster of three nodes.
    #[arg(long)]
    dir: PathBuf,
    /// Id of the node, starting at 1.
    #[arg(long)]
    node: NodeId,
    /// Interval of retention and checkpoints.
    #[arg(long)]
    upkeep_ms: u64,
    /// Use the profile `lan` instead.
    #[arg(long)]
    lan: bool,
}

/// Statistics of a node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Stats {
    /// Number of partitions with a leader and three replicas in sync, as far as this node knows.
    pub(super) whole: usize,
    /// Number of its replicas that know that all of their records are committed.
    pub(super) settled: usize,
    /// Bytes that it has read from its disk for followers.
    pub(super) catch_up_bytes: u64,
}

methods! {
    /// Method that returns the [`Stats`] of a node.
    pub(super) AskStats = 0x8020, "bench-log-stats", Client, 64 => 64, () => Stats, Roles::ANY;
    /// Method that creates the topic with this number of partitions.
    pub(super) Create = 0x8021, "bench-log-create", Client, 64 => 64, u32 => (), Roles::ANY;
    /// Method that makes a node the Raft leader.
    pub(super) TakeOver = 0x8022, "bench-log-take-over", Client, 64 => 64, () => (), Roles::ANY;
}

/// Runs the node until standard input is closed.
pub(crate) fn main(args: &NodeArgs) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(Box::pin(run(args)))
}

async fn run(args: &NodeArgs) -> Result<()> {
    let recorder = MetricsRecorder::install()?;
    let mut configs = ClusterConfig::dev_cluster(&args.dir, 3)?.into_iter();
    let mut config = configs
        .find(|config| config.node_id == args.node)
        .context("there is no such node")?;
    if args.lan {
        config.profile = Profile::Lan;
    }
    let mut options = LogOptions::default();
    options.upkeep_interval = Duration::from_millis(args.upkeep_ms);
    let log = Log::open(
        SegmentStore::open(args.dir.join(format!("log-{}", args.node)))?,
        options,
    )?;
    let observer = log.observer();
    let cluster = Cluster::start_with(config, log).await?;
    let router = cluster.router();
    let partitions = cluster.partitions();
    router.register::<AskStats, _, _>(move |_, ()| {
        let stats = stats(&partitions.assignments(), &observer, &recorder.render());
        async move { Ok(stats) }
    });
    router.serve(Create, &cluster, async |cluster, partitions| {
        let spec = TopicSpec::new(partitions).replication_factor(3);
        let spec = spec.setting("min-in-sync-replicas", "2");
        let created = cluster.partitions().ensure_topic(TOPIC, spec).await;
        created
            .map(drop)
            .map_err(|error| Rejection::new("not-created", error.to_string()))
    });
    router.serve(TakeOver, &cluster, async |cluster, ()| {
        let taken = cluster.transfer_leader(cluster.node_id()).await;
        taken.map_err(|error| Rejection::new("not-taken-over", error.to_string()))
    });
    println!("ready");
    tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
    cluster.kill().await;
    Ok(())
}

fn stats(map: &PartitionMap, observer: &LogObserver, metrics: &str) -> Stats {
    let whole = (0..)
        .map_while(|number| map.partition(TOPIC, number))
        .filter(|partition| {
            partition.leader().is_some()
                && partition.in_sync().count() == 3
                && partition.unverified().count() == 0
        });
    let replicas = observer.replicas().into_iter();
    Stats {
        whole: whole.count(),
        settled: replicas
            .filter(|replica| replica.watermark == replica.offsets.end)
            .count(),
        catch_up_bytes: counted(metrics, "rivven_stream_catch_up_bytes_total"),
    }
}
