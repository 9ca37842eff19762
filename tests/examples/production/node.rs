//! Node with probes, metrics, records and scheduled backups, as `docs/embedding.md` shows it.

use std::error::Error;

use rivven_admin::{AdminOptions, AdminService, AdminToken, HealthService, MetricsRecorder, bind_health};
use rivven_cluster::{Cluster, ClusterConfig, transport::random_bytes};
use rivven_log::{Log, LogOptions, SegmentStore};

/// Runs a node until `stop` resolves, as it should on SIGTERM.
pub(crate) async fn run(config: ClusterConfig, stop: impl Future<Output = ()>) -> Result<(), Box<dyn Error>> {
    // Installed first, so that it records the start too.
    let metrics = MetricsRecorder::install()?;
    let listener = bind_health(config.admin.health_address).await?;

    // Leave the log out if your program stores no records. Add your services and states to the builder.
    let data_dir = config.data_dir.as_deref().ok_or("set `data_dir`")?;
    let store = SegmentStore::open(data_dir.join("records"))?;
    let log = Log::open(store, LogOptions::default())?;
    let cluster = Cluster::builder(config.clone()).data_plane(log).start().await?;
    rivven_backup::schedule(&cluster, &config)?;

    // Answers the commands of operators who have a certificate. Nobody needs the token, which is for HTTP.
    let options = AdminOptions {
        token: AdminToken::from_random(random_bytes()?),
        host_names: Vec::new(),
        metrics: Some(metrics.clone()),
    };
    let _admin = AdminService::new(cluster.clone(), options).with_remote_operators();

    // Serves /livez, /readyz and /metrics until the node has handed over its work.
    let health = HealthService::new(cluster.clone()).with_metrics(metrics);
    let shutdown = async {
        stop.await;
        cluster.shutdown().await;
    };
    health.serve(listener, shutdown).await;
    Ok(())
}
