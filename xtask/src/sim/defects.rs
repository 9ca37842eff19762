//! Plants defects in the nodes, and checks that the simulation finds them.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Result;

use super::{NOT_OVER, Sweep};
use crate::program;

/// Defects, and the scenario that finds them soonest. The code calls `rivven_types::is_planted` with their names.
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

/// Number of defects that may remain undetected.
const MAX_MISSED: usize = 1;

/// Time limit for each defect, on one core. All together have ten minutes.
const TIME_LIMIT: Duration = Duration::from_secs(50);

/// Searches for each defect. Returns `false` if too many were missed.
#[expect(clippy::disallowed_methods, reason = "the limit is wall-clock time")]
pub(super) fn find(root: &Path) -> Result<bool> {
    let program = program::build_with_cfg(root, "rivven-sim", "sweep", "rivven_planted_defects")?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut missed = Vec::new();
    for (defect, scenario) in DEFECTS {
        let sweep = Sweep {
            program: &program,
            seconds: 60,
            nodes: 3,
            script: scenario,
            trace: None,
            jobs: 1,
            defect: Some(defect),
        };
        let begun = Instant::now();
        let mut found = None;
        for seed in 0.. {
            if begun.elapsed() >= TIME_LIMIT {
                break;
            }
            let ran = runtime.block_on(sweep.run_once(seed))?;
            // A seed that runs out of time has shown nothing.
            if !ran.clean && !ran.text.contains(NOT_OVER) {
                found = Some((seed, ran.text));
                break;
            }
        }
        let took = begun.elapsed().as_secs_f64();
        match found {
            Some((seed, text)) => {
                let violation = text.lines().nth(1).unwrap_or(&text).trim();
                println!("{defect}: found after {took:.1} s by seed {seed} of `{scenario}`: {violation}");
            }
            None => {
                println!("{defect}: NOT found within {took:.0} s");
                missed.push(*defect);
            }
        }
    }
    println!(
        "{} of {} defects found",
        DEFECTS.len() - missed.len(),
        DEFECTS.len()
    );
    Ok(missed.len() <= MAX_MISSED)
}
