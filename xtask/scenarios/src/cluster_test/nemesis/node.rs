//! Node program with the admin API, and with records and groups, the states of a [`Release`], an example, every
//! service, or the application of the scenario `deploy`.
//!
//! The harness passes fixed arguments, so the file name of the program selects which.

use std::{
    future::pending,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow};
use operator_scenarios::{Standing, program};
use rivven_admin::{AdminOptions, AdminService, AdminToken, HealthService, MetricsRecorder, bind_admin};
use rivven_cluster::{Cluster, ClusterConfig, transport::random_bytes};
use rivven_node::harness::token_path;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};
use tracing_subscriber::{filter::Targets, layer::SubscriberExt as _, util::SubscriberInitExt as _};

use super::{carts, every_service, exactly_once, states::releases::Release};
use crate::cluster_test::deploy;

/// Name of the directory of the records, which is beside the data directory.
pub(super) const STORE: &str = "store";

/// Variable that makes the node one for an exhaustion.
pub(super) const FOR_EXHAUSTION: &str = "XTASK_FOR_EXHAUSTION";

/// Start of a line of the log with the node's [`Standing`], as JSON.
pub(super) const STANDING: &str = "standing: ";

/// Interval at which the node looks for a change of its standing.
const STANDING_INTERVAL: Duration = Duration::from_millis(200);
/// Interval of retention and of checkpoints.
const UPKEEP: Duration = Duration::from_secs(2);
/// Interval at which all records are read to find damage.
const SCRUB: Duration = Duration::from_secs(4);

/// The arguments that the harness gives to `rivven-node run`.
#[derive(Clone, Debug, clap::Args)]
pub struct NodeArgs {
    #[arg(long)]
    config: PathBuf,
    #[arg(long)]
    end_with_stdin: bool,
}

/// Runs the node until SIGTERM. Like `rivven-node`, it ends if its liveness check fails.
pub fn main(args: &NodeArgs) -> Result<()> {
    let has_metrics = program_path().ends_with(every_service::PROGRAM);
    main_with(
        args,
        has_metrics.then(MetricsRecorder::install).transpose()?,
        start,
    )
}

/// Like [`main`], for the node that `start` starts. Its admin API serves `metrics`.
pub fn main_with(
    args: &NodeArgs,
    metrics: Option<MetricsRecorder>,
    start: impl AsyncFnOnce(ClusterConfig, &Path) -> Result<Cluster>,
) -> Result<()> {
    let filter = std::env::var("RIVVEN_LOG").unwrap_or_else(|_| "info,openraft=error".into());
    tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_ansi(false))
        .with(filter.parse::<Targets>()?)
        .init();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let ended = runtime.block_on(Box::pin(run(args, metrics, start)));
    // A read of the standard input cannot be cancelled.
    runtime.shutdown_background();
    ended
}

async fn run(
    args: &NodeArgs,
    metrics: Option<MetricsRecorder>,
    start: impl AsyncFnOnce(ClusterConfig, &Path) -> Result<Cluster>,
) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let config = ClusterConfig::from_yaml_file(&args.config)?;
    let admin = bind_admin(config.admin.address, false).await?;
    let dir = config.data_dir.clone().context("set `cluster.data_dir`")?;
    let cluster = Box::pin(start(config, &dir)).await?;
    let options = AdminOptions {
        token: AdminToken::load_or_create(&token_path(&dir), AdminToken::from_random(random_bytes()?))?,
        host_names: Vec::new(),
        metrics,
    };
    let api = AdminService::new(cluster.clone(), options)
        .with_token_file(std::path::absolute(token_path(&dir))?)
        .with_remote_operators();
    cluster.tasks().spawn(api.serve(admin, pending()));
    let ended = tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = end_of_stdin(), if args.end_with_stdin => Ok(()),
        detail = failure(&cluster) => Err(anyhow!("node-failed: {detail}")),
    };
    cluster.shutdown().await;
    ended
}

fn program_path() -> PathBuf {
    std::env::args_os().next().unwrap_or_default().into()
}

async fn start(config: ClusterConfig, dir: &Path) -> Result<Cluster> {
    let program = program_path();
    let health_address = config.admin.health_address;
    let cluster = if let Some(release) = Release::of_process() {
        release.start(config).await?
    } else if let Some(release) = deploy::release_of(&program) {
        Box::pin(deploy::start(config, dir, release)).await?
    } else if program.ends_with(exactly_once::PROGRAM) {
        exactly_once::start(config).await?
    } else if program.ends_with(every_service::PROGRAM) {
        Box::pin(every_service::start(config, dir)).await?
    } else if program.ends_with(carts::PROGRAM) {
        let cluster = Cluster::start(config).await?;
        carts::example::serve(&cluster)?;
        cluster
    } else {
        return with_records(config, dir).await;
    };
    let listener = TcpListener::bind(health_address).await?;
    cluster
        .tasks()
        .spawn(HealthService::new(cluster.clone()).serve(listener, pending()));
    Ok(cluster)
}

async fn with_records(config: ClusterConfig, dir: &Path) -> Result<Cluster> {
    let options = program::Options {
        is_for_exhaustion: std::env::var_os(FOR_EXHAUSTION).is_some(),
        upkeep_interval: UPKEEP,
        scrub_interval: Some(SCRUB),
    };
    let started = Box::pin(program::start(config, &dir.with_file_name(STORE), options)).await;
    started.map_err(|refusal| {
        let error = anyhow!("{}: {}", refusal.code, refusal.message);
        print(&Standing::Ended(refusal));
        error
    })
}

async fn end_of_stdin() -> io::Result<u64> {
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await
}

/// Prints each change of the node's standing. Returns the reason once it has ended.
async fn failure(cluster: &Cluster) -> String {
    let mut printed = Standing::Off;
    loop {
        let standing = program::standing(cluster);
        if standing != printed {
            print(&standing);
        }
        if let Standing::Ended(refusal) = standing {
            return refusal.message;
        }
        printed = standing;
        tokio::time::sleep(STANDING_INTERVAL).await;
    }
}

fn print(standing: &Standing) {
    // One write, so that no line of the log comes between its parts.
    let line = format!("{STANDING}{}\n", serde_json::json!(standing));
    let _ = io::Write::write_all(&mut io::stdout(), line.as_bytes());
}
