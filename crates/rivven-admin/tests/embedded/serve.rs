//! Admin API and metrics in another program, as `docs/embedding.md` shows them.

use rivven_admin::{AdminOptions, AdminService, AdminToken, report_metrics};
use rivven_cluster::{AnonymousAccess, Cluster, ClusterConfig};

pub(crate) async fn start(
    config: ClusterConfig,
    token: AdminToken,
    recorder: impl metrics::Recorder + Sync + 'static,
    tasks: &mut tokio::task::JoinSet<()>,
) -> Result<(Cluster, axum::Router), Box<dyn std::error::Error>> {
    metrics::set_global_recorder(recorder)?;
    let cluster = Cluster::start(config).await?;
    tasks.spawn(report_metrics(cluster.downgrade()));

    let options = AdminOptions {
        token,
        host_names: vec!["shop.example".into()],
        metrics: None,
    };
    let admin = AdminService::new(cluster.clone(), options).with_anonymous_access(AnonymousAccess::Health);
    Ok((cluster, axum::Router::new().nest_service("/admin", admin)))
}
