//! Node of the benchmark: a process with a data directory, mutual TLS and a key-value store, like `rivven-node`.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use anyhow::Result;
use rivven_admin::MetricsRecorder;
use rivven_raft::{
    InitializeError, NodeDir, NodeId, PeerAddr, RaftConfig, RaftNode,
    keys::KvStore,
    storage::{DiskPace, SimulatedDisk},
};
use rivven_transport::{
    LocalIdentity, QuicKeys, QuicTransport, Rejection, Router, Transport,
    identity::{NodeIdentity, Roles},
    methods,
};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;

/// Identity and settings of a node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Directory with a subdirectory `tls`, and a data directory for each node.
    #[arg(long)]
    dir: PathBuf,
    /// Id of the node, starting at 1.
    #[arg(long)]
    node: NodeId,
    /// UDP ports of all nodes, in the order of their ids.
    #[arg(long = "port")]
    ports: Vec<u16>,
    /// Number of worker threads.
    #[arg(long)]
    threads: usize,
    /// Enable lease reads.
    #[arg(long)]
    lease_reads: bool,
    /// Keep the log on a simulated disk, whose syncs take this time in microseconds, instead of in a file.
    #[arg(long)]
    sync_takes_us: Option<u64>,
}

/// Statistics of a node.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Stats {
    /// Number of durable log transactions, each with one sync.
    pub(super) syncs: u64,
    /// Index of the last applied entry.
    pub(super) applied: u64,
}

methods! {
    /// Method that returns the [`Stats`] of a node.
    pub(super) AskStats = 0x8010, "bench-stats", Control, 64 => 64, () => Stats, Roles::ANY;
    /// Method that makes a node take over leadership.
    pub(super) TakeOver = 0x8011, "bench-take-over", Control, 64 => 64, () => (), Roles::ANY;
}

/// Runs the node until standard input is closed.
pub(crate) fn main(args: &NodeArgs) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(args.threads)
        .enable_all()
        .build()?;
    runtime.block_on(run(args))
}

async fn run(args: &NodeArgs) -> Result<()> {
    let recorder = MetricsRecorder::install()?;
    let members: BTreeMap<NodeId, PeerAddr> = (1..)
        .zip(&args.ports)
        .map(|(node, port)| (node, SocketAddr::from((Ipv4Addr::LOCALHOST, *port)).into()))
        .collect();
    let router = Router::new();
    let (data, transport) = open(args, &members, router.clone())?;
    let config = RaftConfig {
        node_id: args.node,
        peers: members
            .keys()
            .copied()
            .filter(|node| *node != args.node)
            .collect(),
        election_timeout_ms: 150..300,
        heartbeat_interval_ms: 50,
    };
    let mut builder = RaftNode::builder(config)
        .transport(transport.clone(), router.clone())
        .data_dir(data)
        .state_machine(KvStore::new());
    if args.lease_reads {
        builder = builder.lease_reads();
    }
    if let Some(sync) = args.sync_takes_us.map(Duration::from_micros) {
        let disk = SimulatedDisk::new(args.node);
        disk.set_pace(DiskPace {
            sync,
            ..DiskPace::default()
        });
        builder = builder.simulated_disk(&disk);
    }
    let node = builder.start().await?;
    if args.node == 1 {
        match node.initialize(members).await {
            Ok(()) | Err(InitializeError::AlreadyInitialized) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let told = node.clone();
    router.register::<AskStats, _, _>(move |_, ()| {
        let stats = Stats {
            syncs: counted(&recorder.render(), "rivven_raft_log_commit_seconds_count"),
            applied: told.status().applied_index.unwrap_or(0),
        };
        async move { Ok(stats) }
    });
    let taker = node.clone();
    router.register::<TakeOver, _, _>(move |_, ()| {
        let taker = taker.clone();
        async move {
            let taken = taker.transfer_leader(taker.status().node_id).await;
            taken.map_err(|error| Rejection::new("not-taken-over", error.to_string()))
        }
    });
    println!("ready");
    let mut end = Vec::new();
    tokio::io::stdin().read_to_end(&mut end).await?;
    node.shutdown().await;
    transport.shutdown(Duration::from_millis(100)).await;
    Ok(())
}

/// Opens the node's data directory, and creates its transport with the addresses of the other nodes.
fn open(
    args: &NodeArgs,
    members: &BTreeMap<NodeId, PeerAddr>,
    router: Router,
) -> Result<(NodeDir, Transport)> {
    let identity = NodeIdentity::load(&args.dir.join("tls").join(format!("node-{}", args.node)))?;
    let cluster = identity.cluster();
    let instance = u128::from(args.node).to_be_bytes();
    let data = NodeDir::open(args.dir.join(args.node.to_string()), cluster, args.node, instance)?;
    let local = LocalIdentity {
        cluster,
        node: args.node,
        instance: data.instance(),
        boot_epoch: data.boot_epoch(),
    };
    let own = (1..).zip(&args.ports).find(|(node, _)| *node == args.node);
    let port = own.map_or(0, |(_, port)| *port);
    let transport = QuicTransport::builder(identity, local)
        .bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        .keys(QuicKeys::load_or_create(&data.path().join("quic.key"))?)
        .router(router)
        .start()?;
    for (node, addr) in members {
        transport.set_address(*node, addr.clone());
    }
    Ok((data, transport))
}

/// Value of a series without labels, in the Prometheus text format.
pub(in crate::bench) fn counted(text: &str, name: &str) -> u64 {
    let values = text
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    values.filter_map(|value| value.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_is_found_by_its_whole_name() {
        let text = "# TYPE a counter\na_count 3\na_count_more 9\nb 1\n";
        assert_eq!(counted(text, "a_count"), 3);
        assert_eq!(counted(text, "c"), 0);
    }
}
