//! Node program with the admin API, and with records and groups or with the states of a [`Release`].

use std::{
    future::pending,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow};
use rivven_admin::{AdminOptions, AdminService, AdminToken, HealthService, bind_admin};
use rivven_cluster::{Cluster, ClusterConfig, transport::random_bytes};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_node::harness::token_path;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};
use tracing_subscriber::EnvFilter;

use super::states::releases::Release;

/// Name of the directory of the records, which is beside the data directory.
pub(super) const STORE: &str = "store";

/// Size of a segment: four records, so that every trial seals some.
const SEGMENT_BYTES: u64 = 350;
/// Interval of retention, of checkpoints and of the liveness check.
const UPKEEP: Duration = Duration::from_secs(2);
/// Interval at which all records are read to find damage.
const SCRUB: Duration = Duration::from_secs(4);

/// The arguments that the harness gives to `rivven-node run`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeArgs {
    #[arg(long)]
    config: PathBuf,
    #[arg(long)]
    end_with_stdin: bool,
}

/// Runs the node until SIGTERM. Like `rivven-node`, it ends if its liveness check fails.
pub(crate) fn main(args: &NodeArgs) -> Result<()> {
    let filter = EnvFilter::try_from_env("RIVVEN_LOG").unwrap_or_else(|_| "info,openraft=error".into());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(false)
        .init();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let ended = runtime.block_on(Box::pin(run(args)));
    // A read of the standard input cannot be cancelled.
    runtime.shutdown_background();
    ended
}

async fn run(args: &NodeArgs) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let config = ClusterConfig::from_yaml_file(&args.config)?;
    let admin = bind_admin(config.admin.address, false).await?;
    let dir = config.data_dir.clone().context("set `cluster.data_dir`")?;
    let cluster = match Release::of_process() {
        Some(release) => {
            let listener = TcpListener::bind(config.admin.health_address).await?;
            let cluster = release.start(config).await?;
            cluster
                .tasks()
                .spawn(HealthService::new(cluster.clone()).serve(listener, pending()));
            cluster
        }
        None => with_records(config, &dir).await?,
    };
    let options = AdminOptions {
        token: AdminToken::load_or_create(&token_path(&dir), AdminToken::from_random(random_bytes()?))?,
        host_names: Vec::new(),
        metrics: None,
    };
    let api = AdminService::new(cluster.clone(), options).with_remote_operators();
    cluster.tasks().spawn(api.serve(admin, pending()));
    let ended = tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = end_of_stdin(), if args.end_with_stdin => Ok(()),
        detail = failure(&cluster) => Err(anyhow!("node-failed: {detail}")),
    };
    cluster.shutdown().await;
    ended
}

async fn with_records(config: ClusterConfig, dir: &Path) -> Result<Cluster> {
    let mut options = LogOptions::default();
    (options.upkeep_interval, options.scrub_interval) = (UPKEEP, Some(SCRUB));
    let store = SegmentStore::open(dir.with_file_name(STORE)).context("store-unusable")?;
    let log = Log::open(store.with_segment_bytes(SEGMENT_BYTES), options).context("store-unusable")?;
    let started = Cluster::start_with(config, log).await;
    let cluster = started.map_err(|error| anyhow!("{}: {error}", error.code()))?;
    rivven_group::serve(&cluster)?;
    Ok(cluster)
}

async fn end_of_stdin() -> io::Result<u64> {
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await
}

async fn failure(cluster: &Cluster) -> String {
    loop {
        tokio::time::sleep(UPKEEP).await;
        if let Some(check) = cluster.liveness().into_iter().find(|check| !check.ok) {
            return check.detail;
        }
    }
}
