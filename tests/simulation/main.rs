//! Tests of the simulation: equal seeds give equal runs, and known defects are detected.
#![allow(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::process::Command;

/// Runs a seed in a separate process, and returns its output and whether it found no violation.
fn simulate(seed: u64, seconds: u64, nodes: u64, script: &str) -> (String, bool) {
    let output = Command::new(env!("CARGO_BIN_EXE_rivven-sim"))
        .args([seed, seconds, nodes].map(|number| number.to_string()))
        .arg(script)
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(!text.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    (text, output.status.success())
}

fn check_clean(seed: u64, seconds: u64, nodes: u64, script: &str) -> String {
    let (text, clean) = simulate(seed, seconds, nodes, script);
    assert!(
        clean,
        "replay with `cargo xtask sim --seeds {seed} --seconds {seconds} --nodes {nodes} --scenario {script}`:\n{text}"
    );
    text
}

#[test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: the simulator replaces its `getrandom`"
)]
fn the_same_seed_is_the_same_run_in_every_process() {
    let first = check_clean(1, 3, 3, "raft");
    let again: Vec<_> = (0..1)
        .map(|_| {
            std::thread::Builder::new()
                .spawn(|| simulate(1, 3, 3, "raft").0)
                .unwrap()
        })
        .collect();
    for again in again {
        assert_eq!(again.join().unwrap(), first);
    }
    let other = check_clean(2, 3, 3, "raft");
    assert_ne!(other.split(" hash ").nth(1), first.split(" hash ").nth(1));
}

/// Every disk needs up to 280 ms for a sync, longer than every election timeout, and leaders are killed.
#[test]
#[ignore = "takes minutes; `cargo xtask ci --long` runs it"]
fn disks_slower_than_the_election_timeout_delay_an_election_and_do_not_prevent_it() {
    let text = check_clean(8, 60, 3, "slow-disk-reorder");
    let answers: u64 = text
        .split(" ops ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .and_then(|ops| ops.parse().ok())
        .unwrap();
    // The run has 840 answers. If votes counted only within the election timeout, it would have 183.
    assert!(answers >= 500, "{text}");
}

/// Runs `script`, which breaks an assumption of the nodes, until a seed reports one of `violations`.
fn check_caught(script: &str, seconds: u64, violations: &[&str]) {
    let caught = |seed| {
        let (text, clean) = simulate(seed, seconds, 3, script);
        !clean && violations.iter().any(|violation| text.contains(violation))
    };
    assert!(
        (1..=12).any(caught),
        "none of the seeds 1..13 of `{script}` finds any of {violations:?}"
    );
}

#[test]
#[ignore = "takes minutes; `cargo xtask ci --long` runs it"]
fn clocks_further_apart_than_lease_reads_assume_are_found_out() {
    check_caught("broken-clocks", 30, &["stale read", "linearizability"]);
}

#[test]
#[ignore = "takes minutes; `cargo xtask ci --long` runs it"]
fn disks_that_have_not_synced_what_they_say_are_found_out() {
    check_caught("lying-disks", 6, &["lost"]);
}
