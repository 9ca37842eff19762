//! Scenarios and drills with real nodes, and runs of the simulator. The benchmarks use their hosts too.

#![cfg(unix)]
#![expect(clippy::print_stdout, reason = "a command-line tool talks to its user")]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "only the other packages of xtask use this library"
)]

mod census;
pub mod cluster_test;
mod drills;
mod growth;
mod http_api;
mod sim;

use std::path::Path;

use anyhow::Result;
use clap::Parser;
use xtask_support::python;

/// Run nodes, and check their answers.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", max_term_width = 100)]
enum Command {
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
    /// Node with records or states, which the harness starts like `rivven-node run`.
    #[command(hide = true)]
    Run(cluster_test::embedding_node::NodeArgs),
    /// Simulate whole clusters with random faults, and check all answers to clients.
    Sim(sim::Args),
    /// Run the commands of docs/kubernetes.md on a Kubernetes cluster of one machine. Skipped without its programs.
    Kubernetes(drills::kubernetes::Args),
    /// Run the commands of docs/operating/drills.md on three hosts with systemd. Skipped without systemd.
    Systemd(drills::systemd::Args),
    /// Run the programs and commands of docs/tutorial.md, with three hosts. Needs root and systemd.
    Tutorial,
    /// Follow the operator's guide from the installation to a restore, while a client holds a lock. Needs root, systemd and
    /// micromamba.
    FirstYear(drills::first_year::Args),
    /// Drive backups through simulated years of faults and restores, or through a copy off the site. Needs user
    /// namespaces and libfaketime.
    Backups(drills::backups::Args),
    /// Generate clients for Go and Python from the OpenAPI document, and run them. Needs Python, Java and micromamba.
    GeneratedClients,
    /// Run the tests of the Python library tooz over HTTPS against three nodes. Needs Python and user namespaces.
    Tooz,
    /// Check the page of a node in Chromium, and save screenshots. Needs Python, chromium and certutil.
    Browser,
    /// Run docs/examples/leader.py against three nodes, with faults.
    PythonExample,
    /// Check a node against its OpenAPI document with Schemathesis. Skipped without Python.
    Openapi(python::Args),
}

/// Runs the command of this process, and returns whether it has passed.
pub fn run(root: &Path) -> Result<bool> {
    match Command::parse() {
        Command::ClusterTest(args) => cluster_test::main(root, &args),
        Command::Census(args) => census::main(root, &args),
        Command::CensusNode(args) => census::node(&args).map(|()| true),
        Command::CensusClients(args) => census::clients(&args).map(|()| true),
        Command::Run(args) => cluster_test::embedding_node::main(&args).map(|()| true),
        Command::Sim(args) => sim::main(root, &args),
        Command::Kubernetes(args) => drills::kubernetes::main(root, &args).map(|()| true),
        Command::Systemd(args) => drills::systemd::main(root, &args).map(|()| true),
        Command::Tutorial => drills::tutorial::main(root).map(|()| true),
        Command::FirstYear(args) => drills::first_year::main(root, &args).map(|()| true),
        Command::Backups(args) => drills::backups::main(root, &args),
        Command::GeneratedClients => http_api::clients::main(root).map(|()| true),
        Command::Browser => http_api::browser::main(root).map(|()| true),
        Command::Tooz => http_api::tooz::main(root).map(|()| true),
        Command::PythonExample => http_api::example::main(root).map(|()| true),
        Command::Openapi(args) => http_api::openapi::main(root, args).map(|()| true),
    }
}
