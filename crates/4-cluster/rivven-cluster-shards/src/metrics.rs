//! Definition of every metric in this crate.

rivven_types::define_metrics! {
    OWNED = "rivven_shards_owned", Gauge, &["set"],
        "Shards that take calls on this node.";
    FAILED = "rivven_shards_failed", Gauge, &["set"],
        "Shards that this node has failed to gain, including those that other nodes have since.";
    GAINS = "rivven_shards_gains_total", Counter, &["set", "outcome"],
        "Calls of `gain` that have ended, by outcome: gained or failed.";
    RESETS = "rivven_shards_resets_total", Counter, &["set"],
        "Shards that were closed and gained anew because a handler panicked.";
    CUTS = "rivven_shards_cuts_total", Counter, &["set"],
        "Shards whose calls or `lose` outlasted the finish time, and were cut.";
}
