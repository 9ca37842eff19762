//! `cargo xtask bench swim`: failure detection and gossip in a simulated network, compared with foca in the same
//! network.

pub(super) mod args;
mod crashes;
mod disturbances;
mod foca_member;
mod implementations;
mod protocol;
mod steady;

use anyhow::Result;
use xtask_support::usage;

use self::args::{Args, Part};
use super::report::Report;

/// Runs the selected measurements.
pub(super) fn main(args: &Args) -> Result<()> {
    println!(
        "swim: simulated network, one-way delay 0.2 to 1 ms, one thread, optimized build, seed {}",
        args.seed
    );
    println!("conditions: {}", usage::conditions());
    println!(
        "bytes: with IPv4 and UDP headers; rivven's sealed (61 bytes each), foca's in the clear as it ships"
    );
    println!("settings: rivven's defaults (period 1 s); foca's Config::new_lan of the cluster's size");
    let mut report = Report::new("swim");
    let wanted = |part| args.only.is_none_or(|only| only == part);
    if wanted(Part::Crashes) {
        crashes::measure(args, &mut report)?;
    }
    if wanted(Part::Steady) {
        steady::measure(args, &mut report)?;
    }
    if wanted(Part::Join) {
        disturbances::join(args, &mut report)?;
    }
    if wanted(Part::Merge) {
        disturbances::merge(args, &mut report)?;
    }
    if wanted(Part::Blocked) {
        disturbances::blocked(args, &mut report)?;
    }
    if wanted(Part::Lossy) {
        disturbances::lossy(args, &mut report)?;
    }
    // Skipped by `--quick`, because it needs ten gigabytes of memory.
    if wanted(Part::Scale) && (!args.common.quick || args.only.is_some()) {
        steady::scale(args, &mut report)?;
    }
    report.write(&args.common)
}
