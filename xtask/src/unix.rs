//! Commands that need Unix, for its signals, process groups or shell. Windows compiles none of their modules.

use std::path::Path;

use anyhow::Result;
use clap::Subcommand;

use crate::{bench, census, cluster_test, cross, drills, http_api, sim, workflows};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Build for 64-bit Arm, and run the tests of the cryptography and a cluster with x86-64 nodes under QEMU. Needs
    /// Debian and micromamba.
    Arm,
    /// Check that both commands of the README compile for macOS and Windows, without linking. Needs micromamba.
    MacosWindows,
    /// Link rivven-node and the example `hello` for Windows, and start rivven-node under Wine. Needs Debian and
    /// micromamba.
    Wine {
        /// Also run `hello` twice on the same data. May fail on a busy machine.
        #[arg(long)]
        hello: bool,
    },
    /// Check the workflows for GitHub Actions with actionlint. Needs micromamba.
    Workflows,
    /// Generate clients for Go and Python from the OpenAPI document, and run them. Needs Python, Java and micromamba.
    GeneratedClients,
    /// Run the commands of docs/kubernetes.md on a Kubernetes cluster of one machine. Skipped without its programs.
    Kubernetes(drills::kubernetes::Args),
    /// Run the commands of docs/operating/drills.md on three hosts with systemd. Skipped without systemd.
    Systemd(drills::systemd::Args),
    /// Run the programs and commands of docs/tutorial.md, with three hosts. Needs root and systemd.
    Tutorial,
    /// Drive backups through simulated years of faults and restores, or through a copy off the site. Needs user
    /// namespaces and libfaketime.
    Backups(drills::backups::Args),
    /// Run scenarios with real rivven-node processes.
    ClusterTest(cluster_test::Args),
    /// Age real nodes by churn and moved clocks, remove everything, and fail if anything has grown with history.
    Census(census::Args),
    /// Node of the census.
    #[command(hide = true)]
    CensusNode(census::NodeArgs),
    /// Clients of the census.
    #[command(hide = true)]
    CensusClients(census::ClientArgs),
    /// Simulate whole clusters with random faults, and check all answers to clients.
    Sim(sim::Args),
    /// Answering process of a benchmark.
    #[command(hide = true)]
    BenchPeer(bench::PeerArgs),
    /// Node of the Raft benchmark.
    #[command(hide = true)]
    BenchRaftNode(bench::NodeArgs),
    /// Process of the Raft benchmark's baseline.
    #[command(hide = true)]
    BenchRaftFloor(bench::FloorArgs),
    /// Node of the benchmark of rivven-log.
    #[command(hide = true)]
    BenchLogNode(bench::LogNodeArgs),
    /// Node with records or states, which the harness starts like `rivven-node run`.
    #[command(hide = true)]
    Run(cluster_test::embedding_node::NodeArgs),
    /// Measure one component against a reference, in the same run.
    #[command(subcommand)]
    Bench(Bench),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Bench {
    /// Calls, bulk transfer and handshakes between two processes on loopback, against raw TCP and quinn.
    Rpc(bench::RpcArgs),
    /// Three Raft nodes under external load, against three processes that only sync and send.
    Raft(bench::RaftArgs),
    /// Appends, reads and fail-over of rivven-log on three nodes, against NATS JetStream and three synced files.
    Log(bench::LogArgs),
    /// Backup and restore of records, against `consume` and `produce`.
    Backup(bench::backup::Args),
    /// Lookups, builds and balance of the hash ring, against two ring crates.
    Ring(bench::CommonArgs),
    /// Rebalance plans, failover and lookups with a million partitions.
    Plan(bench::CommonArgs),
    /// The assignor of groups, and the time until a worker's partitions have moved.
    Group(bench::CommonArgs),
    /// Calls to the owner of a key, against direct calls.
    Shards(bench::CommonArgs),
    /// Cost of members, clients, watches, locks and partitions on rivven-node processes, against etcd.
    Scale(Box<bench::ScaleArgs>),
    /// The bank and the ledger of rivven-state, against our puts, hiqlite and a plain copy.
    State(bench::StateArgs),
    /// The Raft log, against bare redb and plain append + fdatasync.
    Store(bench::StoreArgs),
    /// Failure detection and gossip in a simulated network, against foca in the same network.
    Swim(bench::SwimArgs),
}

/// Runs `command`, and returns whether it has passed.
pub(crate) fn main(root: &Path, command: Command) -> Result<bool> {
    match command {
        Command::Arm => cross::arm::main(root).map(|()| true),
        Command::MacosWindows => cross::macos_windows::main(root).map(|()| true),
        Command::Wine { hello } => cross::macos_windows::wine::main(root, hello).map(|()| true),
        Command::Workflows => workflows::main(root).map(|()| true),
        Command::GeneratedClients => http_api::clients::main(root).map(|()| true),
        Command::Kubernetes(args) => drills::kubernetes::main(root, &args).map(|()| true),
        Command::Systemd(args) => drills::systemd::main(root, &args).map(|()| true),
        Command::Tutorial => drills::tutorial::main(root).map(|()| true),
        Command::Backups(args) => drills::backups::main(root, &args),
        Command::ClusterTest(args) => cluster_test::main(root, &args),
        Command::Run(args) => cluster_test::embedding_node::main(&args).map(|()| true),
        Command::Census(args) => census::main(root, &args),
        Command::CensusNode(args) => census::node(&args).map(|()| true),
        Command::CensusClients(args) => census::clients(&args).map(|()| true),
        Command::Sim(args) => sim::main(root, &args),
        Command::BenchPeer(args) => bench::peer(&args),
        Command::Bench(Bench::Rpc(args)) => bench::main(root, &args),
        Command::BenchRaftNode(args) => bench::raft_node(&args),
        Command::BenchRaftFloor(args) => bench::raft_floor(&args),
        Command::Bench(Bench::Raft(args)) => bench::raft(root, &args),
        Command::BenchLogNode(args) => bench::log_node(&args),
        Command::Bench(Bench::Log(args)) => bench::log(root, &args),
        Command::Bench(Bench::Backup(args)) => bench::backup(root, &args),
        Command::Bench(Bench::Ring(args)) => bench::ring(root, &args),
        Command::Bench(Bench::Plan(args)) => bench::plan(root, &args),
        Command::Bench(Bench::Group(args)) => bench::group(root, &args),
        Command::Bench(Bench::Shards(args)) => bench::shards(root, &args),
        Command::Bench(Bench::Scale(args)) => bench::scale(root, &args),
        Command::Bench(Bench::State(args)) => bench::state(root, &args),
        Command::Bench(Bench::Store(args)) => bench::store(root, &args),
        Command::Bench(Bench::Swim(args)) => bench::swim(root, &args),
    }
}
