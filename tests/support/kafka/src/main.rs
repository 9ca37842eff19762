//! Enough of the Kafka protocol to check `rivven-log` and `rivven-group` with clients that others wrote. **It is no
//! replacement for Kafka.** It is **plaintext and unauthenticated**: anyone who reaches its port reads and writes every
//! topic, and a malformed request can exhaust its memory. It listens on `127.0.0.1:9092`, unless the setting
//! `cluster.endpoints.kafka` names another address.
//!
//! It lacks transactions, compression, the administrative requests (create topics with `rivven-node topic`), offsets
//! by time, static members, subscriptions by pattern, assignors of clients, fetch sessions, quotas, and sequence
//! numbers beyond 2^31. Of repeated header names it keeps one. Only librdkafka has been tried.
//!
//! `cargo xtask cluster-test kafka-clients` builds and runs it.

mod broker;
mod classic;
mod consumer;
mod fetch;
mod metadata;
mod offsets;
mod produce;
mod records;
mod requests;
mod server;

use std::{future::pending, io, path::PathBuf, sync::Arc};

use anyhow::{Context as _, Result};
use clap::Parser;
use rivven_admin::{AdminOptions, AdminService, AdminToken, HealthService, bind_admin, bind_health};
use rivven_cluster::{Cluster, ClusterConfig, transport::random_bytes};
use rivven_log::{Log, LogOptions, SegmentStore};
use tokio::{net::TcpListener, sync::oneshot};
use tracing_subscriber::{filter::Targets, layer::SubscriberExt as _, util::SubscriberInitExt as _};

use self::broker::{Broker, ENDPOINT};

/// Default address of the Kafka protocol.
const LOOPBACK: &str = "127.0.0.1:9092";

/// Checks rivven-log and rivven-group with Kafka clients. Plaintext, unauthenticated, and no replacement for Kafka.
#[derive(Debug, Parser)]
enum Command {
    /// Run a node until Ctrl-C.
    Run {
        /// Settings of the node, as for `rivven-node`.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Also stop when the standard input is closed.
        #[arg(long)]
        end_with_stdin: bool,
    },
}

#[tokio::main]
async fn main() -> Result<()> {
    let Command::Run {
        config,
        end_with_stdin,
    } = Command::parse();
    let filter = std::env::var("RIVVEN_LOG").unwrap_or_else(|_| "info,openraft=warn".into());
    let filter: Targets = filter.parse().context("RIVVEN_LOG is no log filter")?;
    let log = tracing_subscriber::fmt::layer().with_ansi(false);
    tracing_subscriber::registry().with(log).with(filter).init();

    let mut config = ClusterConfig::from_yaml_file(config)?;
    i32::try_from(config.node_id).context("Kafka has no such broker id; choose a `node_id` below 2^31")?;
    let address = config.endpoints.entry(ENDPOINT.into());
    let address = address.or_insert(LOOPBACK.parse()?).clone();
    let kafka = TcpListener::bind((address.host(), address.port())).await;
    let kafka =
        kafka.with_context(|| format!("cannot listen on {address}; set `cluster.endpoints.kafka`"))?;
    let admin = bind_admin(config.admin.address, config.admin.insecure).await?;
    let health = bind_health(config.admin.health_address).await?;

    let dir = config.data_dir.clone().context("set `cluster.data_dir`")?;
    let log = Log::open(SegmentStore::open(dir.join("records"))?, LogOptions::default())?;
    let cluster = Cluster::start_with(config, log).await?;
    rivven_group::serve(&cluster)?;

    let fresh = AdminToken::from_random(random_bytes()?);
    let token_file = std::path::absolute(dir.join("admin.token"))?;
    let options = AdminOptions {
        token: AdminToken::load_or_create(&token_file, fresh)?,
        host_names: Vec::new(),
        metrics: None,
    };
    let api = AdminService::new(cluster.clone(), options).with_token_file(token_file);
    let checks = HealthService::new(cluster.clone()).with_access_of(&api);
    let tasks = cluster.tasks();
    tasks.spawn(api.serve(admin, pending()));
    tasks.spawn(checks.serve(health, pending()));
    tracing::info!(%address, "serving Kafka clients, in plaintext and without authentication");
    tokio::select! {
        () = server::serve(kafka, Arc::new(Broker::new(&cluster))) => {}
        interrupted = tokio::signal::ctrl_c() => interrupted?,
        closed = end_of_stdin(), if end_with_stdin => closed?,
    }
    cluster.shutdown().await;
    Ok(())
}

async fn end_of_stdin() -> io::Result<()> {
    let (closed, is_closed) = oneshot::channel();
    let read = move || closed.send(io::copy(&mut io::stdin(), &mut io::sink()));
    std::thread::Builder::new().name("stdin".into()).spawn(read)?;
    is_closed.await.map_err(io::Error::other)?.map(drop)
}
