//! Plants defects in the nodes, and checks that the simulation finds them.

use std::path::Path;

use anyhow::Result;
use xtask_support::program;

use super::sweep::{NOT_OVER, Sweep};

/// Defects, and the scenario that finds them soonest. The code calls `rivven_types::internal::is_planted` with their names.
const DEFECTS: &[(&str, &str)] = &[
    // The lease of a partition leader never expires.
    ("endless-lease", "cluster"),
    // A partition leader ignores that another was elected.
    ("ignored-successor", "cluster"),
    // A partition leader continues after it has released the partition.
    ("acts-after-release", "cluster"),
    // A new leader of a partition has the epoch of the old one.
    ("lost-fence", "cluster"),
    // Writes of a partition are acknowledged before all in-sync replicas have them.
    ("early-acknowledgement", "stuck-replicas"),
    // Writes of a partition are acknowledged with too few in-sync replicas.
    ("below-minimum", "stuck-replicas"),
    // The leader of a partition does not know all in-sync replicas.
    ("forgotten-replica", "stuck-replicas"),
    // A follower of a partition is reported as in sync before it has caught up.
    ("early-admission", "stuck-replicas"),
    // A follower of a partition takes batches of a leader whose epoch is over.
    ("no-epoch-check", "stuck-replicas"),
    // Log entries are acknowledged before they are synced.
    ("no-sync", "cluster"),
    // Votes are not stored.
    ("forgotten-vote", "cluster"),
    // A follower keeps entries that conflict with those of the leader.
    ("kept-suffix", "cluster"),
    // Linearizable reads return the state of any node.
    ("stale-read", "cluster"),
    // A repeated write of a session is applied again.
    ("applied-twice", "cluster"),
];

/// Breaches of the rules for mistakes: defect, scenario, and the text by which its violation must name the rule.
const BREACHES: &[(&str, &str, &str)] = &[
    // A node uses the store of another cluster.
    ("any-store", "operator=store-other-founding-all", "mixed: "),
    // Records that an unclean election has overruled are deleted.
    ("nothing-set-aside", "operator=store-empty-all", "destroyed: "),
    // Each node expires records by its own clock.
    ("own-clock", "operator=clock", "are missing"),
    // A missing store passes for an empty log.
    ("missing-as-empty", "operator=store-empty-all", "hidden: "),
    // `status` advises fewer replicas while nodes are still to join.
    ("fewer-replicas", "operator=data-empty-most", "advice: "),
];

/// Number of [`DEFECTS`] that may remain undetected.
const MAX_MISSED: usize = 1;

/// Number of seeds within which a defect must be found.
const SEEDS: u64 = 20;

/// Searches for each defect. Returns `false` if too many were missed.
pub(super) fn find(root: &Path) -> Result<bool> {
    let program = program::build(root, "rivven-sim", Some("sweep"))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut defects = 0;
    let mut breaches = 0;
    for (defect, scenario) in DEFECTS {
        defects += usize::from(runtime.block_on(search(&program, (defect, scenario, "")))?);
    }
    for breach in BREACHES {
        breaches += usize::from(runtime.block_on(search(&program, *breach))?);
    }
    println!(
        "{} of {} defects found",
        defects + breaches,
        DEFECTS.len() + BREACHES.len()
    );
    Ok(defects + MAX_MISSED >= DEFECTS.len() && breaches == BREACHES.len())
}

/// Returns whether a seed has a violation that contains `sign`.
async fn search(program: &Path, (defect, script, sign): (&str, &str, &str)) -> Result<bool> {
    let sweep = Sweep {
        program,
        seconds: 60,
        nodes: 3,
        script,
        trace: None,
        jobs: 1,
        defect: Some(defect),
    };
    for seed in 0..SEEDS {
        let ran = sweep.run_once(seed).await?;
        // A seed that runs out of time has shown nothing.
        if !ran.clean && !ran.text.contains(NOT_OVER) && ran.text.contains(sign) {
            let violation = ran.text.lines().nth(1).unwrap_or(&ran.text).trim();
            println!("{defect}: found by seed {seed} of `{script}`: {violation}");
            return Ok(true);
        }
    }
    println!("{defect}: NOT found by {SEEDS} seeds");
    Ok(false)
}
