//! `cargo xtask bench ring`: lookups, builds and balance of the hash ring, compared with two other crates.

mod cases;
mod keys;

use anyhow::Result;

use self::cases::VIRTUAL_NODES;
use super::report::{CommonArgs, Report};

/// Numbers of nodes of the measured rings.
const NODES: [usize; 3] = [10, 100, 1_000];

/// Runs all measurements and reports them.
pub(super) fn main(args: &CommonArgs) -> Result<()> {
    println!("ring: {VIRTUAL_NODES} virtual nodes each, optimized build, one thread unless said otherwise");
    println!("conditions: {}", xtask_support::usage::conditions());
    println!(
        "keys: {} (topic, partition) pairs, shuffled; each time is the least of several passes",
        keys::COUNT
    );
    let passes = if args.quick { 3 } else { 15 };
    let keys = keys::Keys::new();
    let mut report = Report::new("ring");
    for nodes in NODES {
        cases::of(nodes, passes, &keys, &mut report)?;
    }
    report.write(args)
}
