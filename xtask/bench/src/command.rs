//! Command line of the benchmarks, and of the processes that they start.

use std::path::Path;

use anyhow::Result;
use clap::{Parser, Subcommand};
use xtask_scenarios::cluster_test;

use crate::bench;

/// Measure this workspace.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", max_term_width = 100)]
enum Command {
    /// Measure one component against a reference, in the same run.
    #[command(subcommand)]
    Bench(Bench),
    /// Answering process of a benchmark.
    #[command(hide = true)]
    BenchPeer(bench::PeerArgs),
    /// Node of the Raft benchmark.
    #[command(hide = true)]
    BenchRaftNode(bench::NodeArgs),
    /// Node of the benchmark of rivven-log.
    #[command(hide = true)]
    BenchLogNode(bench::LogNodeArgs),
    /// Node with records or states, which the harness starts like `rivven-node run`.
    #[command(hide = true)]
    Run(cluster_test::embedding_node::NodeArgs),
}

#[derive(Debug, Subcommand)]
enum Bench {
    /// Every feature through every interface, against the best of etcd, ZooKeeper and JetStream.
    Width(Box<bench::width::Args>),
    /// Calls, bulk transfer and handshakes between two processes on loopback, against raw TCP and quinn.
    Rpc(bench::RpcArgs),
    /// Three Raft nodes with a slow disk, with each kind of read, and after a kill.
    Raft(bench::RaftArgs),
    /// rivven-log on three nodes with many partitions, much data or a full link.
    Log(bench::LogArgs),
    /// Backup and restore of records, against `consume` and `produce`.
    Backup(bench::backup::Args),
    /// Lookups, builds and balance of the hash ring, against two ring crates.
    Ring(bench::CommonArgs),
    /// Rebalance plans, failover and lookups with a million partitions.
    Plan(bench::CommonArgs),
    /// The assignor of groups, and the time until a worker's partitions have moved.
    Group(bench::CommonArgs),
    /// Memory of idle entities, against plain keys.
    Entities(bench::entities::Args),
    /// Cost of members, clients, watches, leases and partitions on rivven-node processes, against etcd.
    Scale(Box<bench::ScaleArgs>),
    /// The ledger of rivven-state, against our puts, hiqlite and a plain copy.
    State(bench::StateArgs),
    /// The Raft log, against bare redb and plain append + fdatasync.
    Store(bench::StoreArgs),
    /// Failure detection and gossip in a simulated network, against foca in the same network.
    Swim(bench::SwimArgs),
}

/// Runs the command of this process, and returns whether it has passed.
pub(crate) fn run(root: &Path) -> Result<bool> {
    match Command::parse() {
        Command::Bench(Bench::Width(args)) => bench::width(root, &args),
        Command::Bench(Bench::Rpc(args)) => bench::main(root, &args),
        Command::Bench(Bench::Raft(args)) => bench::raft(root, &args),
        Command::Bench(Bench::Log(args)) => bench::log(root, &args),
        Command::Bench(Bench::Backup(args)) => bench::backup(root, &args),
        Command::Bench(Bench::Ring(args)) => bench::ring(root, &args),
        Command::Bench(Bench::Plan(args)) => bench::plan(root, &args),
        Command::Bench(Bench::Group(args)) => bench::group(root, &args),
        Command::Bench(Bench::Entities(args)) => bench::entities(root, &args),
        Command::Bench(Bench::Scale(args)) => bench::scale(root, &args),
        Command::Bench(Bench::State(args)) => bench::state(root, &args),
        Command::Bench(Bench::Store(args)) => bench::store(root, &args),
        Command::Bench(Bench::Swim(args)) => bench::swim(root, &args),
        Command::BenchPeer(args) => bench::peer(&args),
        Command::BenchRaftNode(args) => bench::raft_node(&args),
        Command::BenchLogNode(args) => bench::log_node(&args),
        Command::Run(args) if bench::width::node::is_this_process() => {
            bench::width::node::main(&args).map(|()| true)
        }
        Command::Run(args) => cluster_test::embedding_node::main(&args).map(|()| true),
    }
}
