//! Embedding node of the benchmark. It has all services, and runs the loads of the column "embedded" on request.
//!
//! It starts through the lower layers, because `rivven_node::main` would add the whole command line to the optimised build.

use std::{
    collections::BTreeMap,
    future::pending,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result};
use futures_util::FutureExt as _;
use rivven_admin::{HealthService, MetricsRecorder};
use rivven_cluster::{Cluster, ClusterConfig, identity::Roles, transport::methods};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_state::WithStates as _;
use serde::{Deserialize, Serialize};
use tokio::{net::TcpListener, sync::Mutex};
use xtask_scenarios::cluster_test::embedding_node::{self, NodeArgs};

use super::{
    api::{Api, Origin},
    job::Job,
    load::{Load, Work},
    own::{self, Lengths},
    services,
    shared::{self, Sessions},
    system::Session,
};

/// File name that makes this program such a node. The harness passes fixed arguments.
pub(crate) const PROGRAM: &str = "width-node";

methods! {
    /// Answers with the result of a turn, with 0 for other orders, or with the cause of a failure.
    pub(super) Obey = 0x8030, "bench.width", Client, 4_096 => 65_536, Order => Result<f64, String>, Roles::ANY;
}

/// Step in the life of a [`Job`], which is known by the name of its load.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Order {
    Open(Load),
    Turn { name: String, time: Duration },
    Finish { name: String },
}

struct Host {
    cluster: Cluster,
    jobs: Mutex<BTreeMap<String, Job>>,
}

pub(crate) fn is_this_process() -> bool {
    let program = std::env::args_os().next().unwrap_or_default();
    PathBuf::from(program).ends_with(PROGRAM)
}

/// Runs the node until SIGTERM. It records metrics, as a node in production does.
pub(crate) fn main(args: &NodeArgs) -> Result<()> {
    embedding_node::main_with(args, Some(MetricsRecorder::install()?), start)
}

/// Prepares `load` for callers in Rust, with one of the `apis` for each connection.
pub(super) async fn job(load: Load, apis: Vec<Api>) -> Result<Job> {
    if let Work::Own(work) = load.work {
        return Box::pin(own::job(
            &load,
            work,
            apis.first().context("a load has no connection")?,
        ))
        .await;
    }
    let sessions = apis.into_iter().map(|api| Arc::new(api) as Arc<dyn Session>);
    Box::pin(shared::job(load, Sessions::new(sessions.collect()))).await
}

async fn start(config: ClusterConfig, dir: &Path) -> Result<Cluster> {
    let health = TcpListener::bind(config.admin.health_address).await?;
    let log = Log::open(SegmentStore::open(dir.join("records"))?, LogOptions::default())?;
    let builder = Cluster::builder(config).data_plane(log);
    let cluster = Box::pin(builder.state(own::STATE, Lengths::default()).start()).await?;
    cluster.return_memory(rivven_node::cli::trim_allocator);
    rivven_group::serve(&cluster)?;
    services::serve(&cluster)?;
    let host = Arc::new(Host {
        cluster: cluster.clone(),
        jobs: Mutex::default(),
    });
    cluster.router().serve(Obey, &host, |host: Arc<Host>, order| {
        async move { Ok(host.obey(order).await.map_err(|error| format!("{error:#}"))) }.boxed()
    });
    cluster
        .tasks()
        .spawn(HealthService::new(cluster.clone()).serve(health, pending()));
    Ok(cluster)
}

impl Host {
    async fn obey(&self, order: Order) -> Result<f64> {
        let mut jobs = self.jobs.lock().await;
        match order {
            Order::Open(load) => {
                let apis = (0..load.connections).map(|_| Api::new(Origin::Node(self.cluster.clone())));
                let apis = apis.collect();
                let name = load.name.clone();
                let opened = job(load, apis).await?;
                jobs.insert(name, opened);
            }
            Order::Turn { name, time } => return jobs.get(&name).context("no such job")?.turn(time).await,
            Order::Finish { name } => jobs.remove(&name).context("no such job")?.finish().await?,
        }
        Ok(0.0)
    }
}
