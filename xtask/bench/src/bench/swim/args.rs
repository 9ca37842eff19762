//! Command line of `cargo xtask bench swim`.

use crate::bench::report::CommonArgs;

/// Selection of the measurements, and output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    /// Run only this part.
    #[arg(long, value_name = "PART")]
    pub(super) only: Option<Part>,
    /// Seed of all simulations.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
}

/// Part of the measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// Crash of a member: times until it is suspected, declared dead, and known to be dead by all.
    Crashes,
    /// Normal operation with packet loss: load, false suspicions, evictions, CPU time.
    Steady,
    /// Join of a single member, and simultaneous start of a large cluster.
    Join,
    /// End of a network partition of two minutes.
    Merge,
    /// Members whose network is blocked repeatedly, as in Lifeguard's evaluation.
    Blocked,
    /// Members that lose most packets, or receive nothing in every second period of 20 s, as in Rapid's evaluation.
    Lossy,
    /// Cluster of ten thousand members.
    Scale,
}
