//! `cargo xtask bench`: benchmarks that measure a reference in the same run. See `docs/design/bench.md`.

mod accounts;
pub(crate) mod backup;
mod burst;
mod cost;
pub(crate) mod entities;
mod group;
mod load;
mod log;
mod own_nodes;
mod peer;
mod peers;
mod plan;
mod process;
mod raft;
mod report;
mod ring;
mod rpc;
mod runtime;
mod scale;
mod state;
mod store;
mod stream_per_request;
mod swim;
mod tcp;
mod transfer;
pub(crate) mod width;
mod wire;

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result};

pub(crate) use log::{Args as LogArgs, NodeArgs as LogNodeArgs};
pub(crate) use peer::PeerArgs;
pub(crate) use raft::{Args as RaftArgs, NodeArgs};
pub(crate) use report::CommonArgs;
pub(crate) use rpc::Args as RpcArgs;
pub(crate) use scale::Args as ScaleArgs;
pub(crate) use state::Args as StateArgs;
pub(crate) use store::Args as StoreArgs;
pub(crate) use swim::args::Args as SwimArgs;

/// Runs `cargo xtask bench rpc`.
pub(crate) fn main(root: &Path, args: &RpcArgs) -> Result<bool> {
    optimized(root, || runtime::with_one_worker()?.block_on(rpc::main(args)))
}

/// Runs `cargo xtask bench store`.
pub(crate) fn store(root: &Path, args: &StoreArgs) -> Result<bool> {
    optimized(root, || store::main(root, args))
}

/// Runs `cargo xtask bench ring`.
pub(crate) fn ring(root: &Path, args: &CommonArgs) -> Result<bool> {
    optimized(root, || ring::main(args))
}

/// Runs `cargo xtask bench swim`.
pub(crate) fn swim(root: &Path, args: &SwimArgs) -> Result<bool> {
    optimized(root, || swim::main(args))
}

/// Runs `cargo xtask bench plan`.
pub(crate) fn plan(root: &Path, args: &CommonArgs) -> Result<bool> {
    optimized(root, || plan::main(args))
}

/// Runs `cargo xtask bench group`.
pub(crate) fn group(root: &Path, args: &CommonArgs) -> Result<bool> {
    optimized(root, || runtime::with_one_worker()?.block_on(group::main(args)))
}

/// Runs `cargo xtask bench entities`.
pub(crate) fn entities(root: &Path, args: &entities::Args) -> Result<bool> {
    optimized(root, || {
        runtime::with_one_worker()?.block_on(entities::main(args))
    })
}

/// Runs `cargo xtask bench raft`.
pub(crate) fn raft(root: &Path, args: &RaftArgs) -> Result<bool> {
    optimized(root, || runtime::with_one_worker()?.block_on(raft::main(args)))
}

/// Runs `cargo xtask bench scale`.
pub(crate) fn scale(root: &Path, args: &ScaleArgs) -> Result<bool> {
    if let Some(plan) = &args.run_clients {
        return scale::run_clients(plan).map(|()| true);
    }
    optimized(root, || scale::main(root, args))
}

/// Runs `cargo xtask bench width`.
pub(crate) fn width(root: &Path, args: &width::Args) -> Result<bool> {
    optimized(root, || width::main(root, args))
}

/// Runs `cargo xtask bench state`.
pub(crate) fn state(root: &Path, args: &StateArgs) -> Result<bool> {
    optimized(root, || {
        runtime::with_one_worker()?.block_on(state::main(root, args))
    })
}

/// Runs `cargo xtask bench log`.
pub(crate) fn log(root: &Path, args: &LogArgs) -> Result<bool> {
    optimized(root, || log::main(root, args))
}

/// Runs `cargo xtask bench backup`. It only starts other programs, so it needs no optimised build of this one.
pub(crate) fn backup(root: &Path, args: &backup::Args) -> Result<bool> {
    runtime::with_one_worker()?
        .block_on(backup::main(root, args))
        .map(|()| true)
}

/// Runs a node of the benchmark of `rivven-log`.
pub(crate) fn log_node(args: &LogNodeArgs) -> Result<bool> {
    log::node(args).map(|()| true)
}

/// Runs a node of the Raft benchmark.
pub(crate) fn raft_node(args: &NodeArgs) -> Result<bool> {
    raft::node(args).map(|()| true)
}

/// Measures in a build with the profile of shipped binaries. An unoptimised build of this program starts an optimised
/// one, except in `ci --long`, whose optimised build has assertions too.
fn optimized(root: &Path, measure: impl FnOnce() -> Result<()>) -> Result<bool> {
    if cfg!(debug_assertions) && std::env::var_os("RIVVEN_SWEEPS").is_none() {
        println!("building the benchmark like the program that is shipped, which takes minutes ...");
        let status = Command::new("cargo")
            .args([
                "run",
                "--quiet",
                "--profile",
                "dist",
                "--bin",
                "xtask-bench",
                "--",
            ])
            .args(std::env::args_os().skip(1))
            .current_dir(root)
            .status()
            .context("cannot run cargo; is it in PATH?")?;
        return Ok(status.success());
    }
    measure()?;
    Ok(true)
}

/// Runs the answering process of a benchmark.
pub(crate) fn peer(args: &PeerArgs) -> Result<bool> {
    runtime::with_one_worker()?.block_on(peer::main(args))?;
    Ok(true)
}
