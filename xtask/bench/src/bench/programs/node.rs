//! Node of the benchmark, with the calls and entities that it serves.
//!
//! It starts through the lower layers, because `rivven_node::main` would add the whole command line to the optimised build.

use std::{
    future::pending,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::Result;
use rivven_admin::{HealthService, MetricsRecorder};
use rivven_cluster::{
    BoxError, Call, Cluster, ClusterConfig, Context, Entity, Handle, entities::Entities, identity::Roles,
    transport::methods,
};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use xtask_scenarios::cluster_test::embedding_node::{self, NodeArgs};

/// File name that makes this program such a node. The harness passes fixed arguments.
pub(super) const PROGRAM: &str = "programs-node";

/// Name and size of the set of shards that answers [`Echo`].
pub(crate) const SET: &str = "bench";
const SHARDS: u32 = 30;

methods! {
    /// [`Order`] without field names.
    pub(crate) PlainOrder = 0x8000, "bench.plain-order", Client, 1 << 20 => 16, Order => u64, Roles::ANY;
}

/// Body of a call, whose answer is its [`Order::checksum`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) customer: u64,
    pub(crate) note: String,
    pub(crate) items: Vec<Item>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(crate) name: String,
    pub(crate) cents: u64,
}

impl Order {
    pub(crate) fn checksum(&self) -> u64 {
        let items = self.items.iter().map(|item| item.cents + item.name.len() as u64);
        self.customer + self.note.len() as u64 + items.sum::<u64>()
    }
}

impl Call for Order {
    const NAME: &str = "bench.order";
    type Answer = u64;
}

/// Call that answers with its number, on any node.
#[derive(Serialize, Deserialize)]
pub(crate) struct Ping {
    pub(crate) number: u64,
}

impl Call for Ping {
    const NAME: &str = "bench.ping";
    type Answer = u64;
}

/// The same on the owner of a key.
#[derive(Serialize, Deserialize)]
pub(crate) struct Echo {
    pub(crate) number: u64,
}

impl Call for Echo {
    const NAME: &str = "bench.echo";
    type Answer = u64;
}

/// Entity, and value of a typed key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counter {
    pub(crate) count: u64,
}

impl Entity for Counter {
    const NAME: &str = "counters";
}

/// Call that answers with the new count.
#[derive(Serialize, Deserialize)]
pub(crate) struct Add {
    pub(crate) amount: u64,
}

impl Call for Add {
    const NAME: &str = "bench.add";
    type Answer = u64;
}

impl Handle<Add> for Counter {
    async fn handle(&mut self, add: Add, _: Context) -> Result<u64, BoxError> {
        self.count += add.amount;
        Ok(self.count)
    }
}

pub(crate) fn is_this_process() -> bool {
    let program = std::env::args_os().next().unwrap_or_default();
    PathBuf::from(program).ends_with(PROGRAM)
}

/// Runs the node until SIGTERM. It records metrics, as a node in production does.
pub(crate) fn main(args: &NodeArgs) -> Result<()> {
    embedding_node::main_with(args, Some(MetricsRecorder::install()?), start)
}

async fn start(config: ClusterConfig, _: &Path) -> Result<Cluster> {
    let health = config.admin.health_address;
    let cluster = Box::pin(Cluster::start(config)).await?;
    serve(&cluster, health).await?;
    Ok(cluster)
}

/// Serves the calls and the entities, and the probes at `health`.
pub(crate) async fn serve(cluster: &Cluster, health: SocketAddr) -> Result<()> {
    let health = TcpListener::bind(health).await?;
    cluster.return_memory(rivven_node::cli::trim_allocator);
    cluster
        .router()
        .register::<PlainOrder, _, _>(async |_, order| Ok(order.checksum()));
    cluster.serve(async |order: Order, _: Context| Ok(order.checksum()))?;
    cluster.serve(async |ping: Ping, _: Context| Ok(ping.number))?;
    let shards = cluster.shards(SET, SHARDS, async |_| Ok(()))?;
    shards.on(async |_, echo: Echo, _: Context| Ok(echo.number))?;
    cluster.serve_entities(Entities::<Counter>::new().on::<Add>())?;
    cluster
        .tasks()
        .spawn(HealthService::new(cluster.clone()).serve(health, pending()));
    Ok(())
}
