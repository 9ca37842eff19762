//! Commands that check, test and measure this workspace.

#![expect(clippy::print_stdout, reason = "a command-line tool talks to its user")]

mod bench;
mod census;
mod ci;
mod cluster_test;
mod cross;
mod dist;
mod drills;
mod files;
mod fuzz;
mod http_api;
mod install;
mod licences;
mod manifests;
mod openraft;
mod program;
mod providers;
mod publishing;
mod python;
mod released_api;
mod sim;
mod tidy;

use std::{path::Path, process::ExitCode};

use clap::{Parser, Subcommand};

/// Check, test and measure this workspace.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run all checks that a change must pass. Modifies no files.
    Ci(ci::Args),
    /// Apply all automatic fixes: lints, formatting and `fix-packages`.
    Fix,
    /// Copy the licence text into each package, and point the links of its README at the repository.
    FixPackages,
    /// Check the conventions of this repository: dependencies between crates, file lengths, links, error codes.
    Tidy,
    /// Check that no dependency needs a C compiler on any supported target, and compile for those that the toolchain
    /// has.
    Cross,
    /// Run cargo with the alpha of openraft, which programs of the released `rivven-raft-store` keep.
    Alpha(openraft::alpha::Args),
    /// Check which version of openraft each kind of program gets.
    Resolutions,
    /// Build for 64-bit Arm, and run the tests of the cryptography and a cluster with x86-64 nodes under QEMU. Needs
    /// Debian and micromamba.
    Arm,
    /// Compile the program and the libraries for macOS and Windows, without linking. Needs micromamba.
    MacosWindows,
    /// Build the workspace and its tests with the minimum Rust version. Needs micromamba.
    MinimumRust,
    /// Check the licences and the sources of all dependencies with cargo-deny. Needs micromamba.
    Licences,
    /// Build static programs for Linux, with checksums and a software bill of materials.
    Dist(dist::Args),
    /// Install rivven-node from packages and from git without a C compiler, and build a program that uses the
    /// library.
    Install,
    /// Check the Kubernetes manifests against the schemas of Kubernetes. Skipped without Python.
    Manifests(python::Args),
    /// Check the Python files with ruff and mypy. Skipped without Python.
    Python(python::Args),
    /// Run docs/examples/leader.py against three nodes, with faults.
    PythonExample,
    /// Check a node against its OpenAPI document with Schemathesis. Skipped without Python.
    Openapi(python::Args),
    /// Generate clients for Go and Python from the OpenAPI document, and run them. Needs Python, Java and micromamba.
    GeneratedClients,
    /// Run the commands of docs/kubernetes.md on a Kubernetes cluster of one machine. Skipped without its programs.
    Kubernetes(drills::kubernetes::Args),
    /// Run the commands of docs/operating/drills.md on three hosts with systemd. Skipped without systemd.
    Systemd(drills::systemd::Args),
    /// Run the programs and commands of docs/tutorial.md, with three hosts. Needs root and systemd.
    Tutorial,
    /// Test the cryptography providers that need a C compiler against the default one. Skipped without a compiler.
    Providers(providers::Args),
    /// Write the checks that keep the public API of a released commit, into tests/released.
    ReleasedApi(released_api::Args),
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
    /// Fuzz all code that reads untrusted data.
    Fuzz(fuzz::Args),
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
enum Bench {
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
    /// Cost of members, clients, watches, locks and partitions on rivven-node processes, against etcd.
    Scale(bench::ScaleArgs),
    /// The bank and the ledger of rivven-state, against our puts, hiqlite and a plain copy.
    State(bench::StateArgs),
    /// The Raft log, against bare redb and plain append + fdatasync.
    Store(bench::StoreArgs),
    /// Failure detection and gossip in a simulated network, against foca in the same network.
    Swim(bench::SwimArgs),
}

fn main() -> ExitCode {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap_or(Path::new("."));
    let result = match Cli::parse().command {
        Command::Ci(args) => ci::check(root, &args).map(|()| true),
        Command::Fix => ci::fix(root).map(|()| true),
        Command::FixPackages => publishing::fix(root).map(|()| true),
        Command::Tidy => tidy::report(root),
        Command::Cross => cross::main(root).map(|()| true),
        Command::Alpha(args) => openraft::alpha::main(root, &args).map(|()| true),
        Command::Resolutions => openraft::resolutions::main(root).map(|()| true),
        Command::Arm => cross::arm::main(root).map(|()| true),
        Command::MacosWindows => cross::macos_windows::main(root).map(|()| true),
        Command::MinimumRust => cross::minimum_rust::main(root).map(|()| true),
        Command::Licences => licences::main(root).map(|()| true),
        Command::Dist(args) => dist::main(root, &args).map(|()| true),
        Command::Install => install::main(root).map(|()| true),
        Command::Manifests(args) => manifests::main(root, args).map(|()| true),
        Command::Python(args) => python::check(root, args).map(|()| true),
        Command::PythonExample => http_api::example::main(root).map(|()| true),
        Command::Openapi(args) => http_api::openapi::main(root, args).map(|()| true),
        Command::GeneratedClients => http_api::clients::main(root).map(|()| true),
        Command::Kubernetes(args) => drills::kubernetes::main(root, &args).map(|()| true),
        Command::Systemd(args) => drills::systemd::main(root, &args).map(|()| true),
        Command::Tutorial => drills::tutorial::main(root).map(|()| true),
        Command::Providers(args) => providers::main(root, args).map(|()| true),
        Command::ReleasedApi(args) => released_api::main(root, &args).map(|()| true),
        Command::ClusterTest(args) => cluster_test::main(root, &args),
        Command::Run(args) => cluster_test::embedding_node::main(&args).map(|()| true),
        Command::Census(args) => census::main(root, &args),
        Command::CensusNode(args) => census::node(&args).map(|()| true),
        Command::CensusClients(args) => census::clients(&args).map(|()| true),
        Command::Sim(args) => sim::main(root, &args),
        Command::Fuzz(args) => fuzz::main(&args),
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
        Command::Bench(Bench::Scale(args)) => bench::scale(root, &args),
        Command::Bench(Bench::State(args)) => bench::state(root, &args),
        Command::Bench(Bench::Store(args)) => bench::store(root, &args),
        Command::Bench(Bench::Swim(args)) => bench::swim(root, &args),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
