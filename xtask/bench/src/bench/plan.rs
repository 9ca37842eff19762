//! `cargo xtask bench plan`: planning, failover and lookups with a million partitions.

mod cases;
mod control;
mod timing;
mod world;

use anyhow::Result;

use super::report::{CommonArgs, Report};

/// Runs all measurements and reports them.
pub(super) fn main(args: &CommonArgs) -> Result<()> {
    let (topics, passes) = if args.quick { (100, 2) } else { (1_000, 5) };
    println!("plan: {topics} topics of 1,000 partitions of 3 replicas, optimized build, one thread");
    println!("conditions: {}", xtask_support::usage::conditions());
    println!(
        "times are CPU time of the one thread, or on the wall below 200 ms; the least of {passes} passes"
    );
    let mut report = Report::new("plan");
    cases::all(topics, passes, &mut report)?;
    control::all(topics, passes, &mut report)?;
    report.write(args)
}
