//! Scripts: repeated sequences of faults that once broke a consensus implementation, with random details.
//!
//! A comment above each script names the original failure. Scripts use the clients, the recovery and the checks of
//! random runs.

mod failures;
mod leases;
mod members;
mod stage;

use std::{future::Future, pin::Pin, time::Duration};

use rivven_raft::membership::Replace;
use rivven_transport::LinkProfile;
use tokio::time::{Instant, sleep};

pub use self::stage::Stage;
use super::{Chance, faults::FaultCounts, host::Clocks};

/// One round of a script; `None` if it ended early because it found no leader or too few machines.
type Play = for<'a> fn(&'a Stage, &'a mut Chance) -> Pin<Box<dyn Future<Output = Option<()>> + Send + 'a>>;

/// Converts the function of a round to a [`Play`].
macro_rules! play {
    ($play:path) => {
        |stage, chance| Box::pin($play(stage, chance))
    };
}

/// Script with its settings.
#[derive(Clone, Copy)]
pub struct Script {
    /// Name on the command line.
    pub name: &'static str,
    /// Minimum number of nodes.
    pub nodes: u64,
    /// Number of nodes in addition to the founders, which join.
    pub newcomers: u64,
    /// Number of log entries between snapshots.
    pub snapshot_every: u64,
    /// Profile of all links between faults.
    pub calm: LinkProfile,
    /// True if leaders answer reads by their lease, and clients request such reads.
    pub lease_reads: bool,
    /// Speeds of the clocks.
    pub clocks: Clocks,
    /// Reaction of the leader to a member with an empty disk.
    pub replace: Replace,
    /// Maximum pause of a client between two requests, in milliseconds; `None` for a random one.
    pub pause_ms: Option<u64>,
    /// Function that runs one round. Rounds are repeated until the end of the run.
    play: Play,
    /// Maximum average duration of a round, in seconds. A run with fewer rounds fails, because it has tested too
    /// little.
    pub seconds_per_round: u64,
    /// Number of completed rounds, derived from the fault counts.
    pub done: fn(&FaultCounts) -> u64,
}

impl std::fmt::Debug for Script {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Script").field(&self.name).finish()
    }
}

const CALM: LinkProfile = LinkProfile {
    delay: Duration::from_millis(1),
    jitter: Duration::from_millis(1),
    loss: 0.0,
    duplicate: 0.0,
    reorder: 0.0,
    bandwidth: None,
};

const PLAIN: Script = Script {
    name: "",
    nodes: 3,
    newcomers: 0,
    snapshot_every: 200,
    calm: CALM,
    lease_reads: false,
    clocks: Clocks::True,
    replace: Replace::Refuse,
    pause_ms: None,
    play: |_, _| Box::pin(async { None }),
    seconds_per_round: 6,
    done: FaultCounts::sum,
};

/// All scripts.
pub const SCRIPTS: [Script; 17] = [
    // A leader that restarts and resumes without an election serves reads older than its own earlier answers
    // (openraft's `enable_leader_restore`).
    Script {
        name: "kill-leader-fast-restart-read",
        play: play!(failures::kill_leader_fast_restart),
        done: |counts| counts.kills,
        ..PLAIN
    },
    // A candidate with an outdated log counts a refusal as a vote (databend PR 16175).
    Script {
        name: "election-stale-log",
        play: play!(failures::election_stale_log),
        done: |counts| counts.kills.min(counts.partitions),
        seconds_per_round: 8,
        ..PLAIN
    },
    // With five voters, replication progress is counted for a quorum that never existed (openraft #1802).
    Script {
        name: "five-node-lag-mix",
        nodes: 5,
        play: play!(failures::five_node_lag_mix),
        done: |counts| counts.slow_disks.min(counts.one_way),
        seconds_per_round: 10,
        ..PLAIN
    },
    // Completions of log writes that arrive out of order stall a new cluster (openraft #1960). In this implementation
    // a single task completes the writes in order, so the script reorders messages between nodes with disks of
    // different speeds.
    Script {
        name: "slow-disk-reorder",
        calm: LinkProfile {
            jitter: Duration::from_millis(20),
            reorder: 0.3,
            ..CALM
        },
        play: play!(failures::slow_disk_reorder),
        done: |counts| counts.slow_disks,
        ..PLAIN
    },
    // The blank entry of a new leader is not flushed, and committed data becomes invisible (openraft a9f696a9).
    Script {
        name: "power-cut-all-after-elect",
        play: play!(failures::power_cut_all_after_elect),
        done: |counts| counts.blackouts,
        ..PLAIN
    },
    // A snapshot conflicts with the log of its receiver at a committed index (openraft #1892).
    Script {
        name: "snapshot-conflict",
        snapshot_every: 15,
        play: play!(failures::snapshot_conflict),
        done: |counts| counts.partitions,
        seconds_per_round: 8,
        ..PLAIN
    },
    // A late heartbeat looks like a log that was truncated, and causes a panic (openraft 2bdfae5d).
    Script {
        name: "delayed-duplicates",
        calm: LinkProfile {
            delay: Duration::from_millis(4),
            jitter: Duration::from_millis(15),
            duplicate: 0.2,
            reorder: 0.5,
            ..CALM
        },
        play: play!(failures::kill_leader_fast_restart),
        done: |counts| counts.kills,
        seconds_per_round: 8,
        ..PLAIN
    },
    // A node does not start after a crash between writing a snapshot and updating the log (canonical/raft #199).
    Script {
        name: "kill9-in-snapshot",
        snapshot_every: 12,
        play: play!(failures::kill_in_snapshot),
        done: |counts| counts.kills,
        seconds_per_round: 8,
        ..PLAIN
    },
    // A suspended leader answers reads after another leader has taken over (etcd #20418).
    Script {
        name: "pause-leader-read",
        play: play!(failures::pause_leader),
        done: |counts| counts.pauses,
        ..PLAIN
    },
    // The same failure with lease reads and drifting clocks (etcd #20418).
    Script {
        clocks: Clocks::Drifting,
        ..LEASES
    },
    // A controller crashes when it removes itself (KAFKA-17608).
    Script {
        name: "remove-leader",
        newcomers: 2,
        play: play!(members::remove_leader),
        done: |counts| counts.removals,
        ..MEMBERS
    },
    // A node that lost its disk votes a second time in the same term (the review of KCORE-349).
    Script {
        name: "wiped-disk-same-id",
        play: play!(members::wiped_disk_same_id),
        done: |counts| counts.replacements,
        ..MEMBERS
    },
    // The same failure without an operator who reports the lost disk.
    Script {
        name: "wiped-disk-by-itself",
        nodes: 5,
        replace: Replace::Auto,
        play: play!(members::wiped_disk_by_itself),
        done: |counts| counts.replacements,
        ..MEMBERS
    },
    // Acknowledgements from before a follower lost its disk are counted for its empty disk, so that the leader
    // assumes a quorum that does not exist (openraft cecb5de8).
    Script {
        name: "wipe-follower-inflight",
        play: play!(members::wipe_follower_inflight),
        done: |counts| counts.replacements,
        ..MEMBERS
    },
    // A leader that has purged its whole log cannot replicate to a new follower (openraft afd6508b).
    Script {
        name: "purge-all-then-join",
        snapshot_every: 3,
        play: play!(members::purge_all_then_join),
        done: |counts| counts.removals,
        ..MEMBERS
    },
    // A network partition during a membership change loses updates and leads to two leaders (RedisRaft #17, #43).
    Script {
        name: "membership-in-partition",
        nodes: 5,
        play: play!(members::membership_in_partition),
        done: |counts| counts.partitions.min(counts.removals),
        ..MEMBERS
    },
    // A node keeps its old membership after it installs a snapshot with a newer one (openraft #1808).
    Script {
        name: "snapshot-vs-membership",
        newcomers: 2,
        snapshot_every: 12,
        play: play!(members::snapshot_vs_membership),
        done: |counts| counts.partitions.min(counts.removals),
        ..MEMBERS
    },
];

/// Base of scripts with membership changes, whose rounds take longer.
const MEMBERS: Script = Script {
    seconds_per_round: 30,
    ..PLAIN
};

/// Suspends or isolates a leader during its lease.
const LEASES: Script = Script {
    name: "pause-leader-lease-read",
    lease_reads: true,
    pause_ms: Some(10),
    play: play!(leases::leader_in_its_lease),
    done: |counts| counts.pauses.min(counts.partitions),
    ..PLAIN
};

/// The leader's clock is so slow that it serves reads by an expired lease. Lease reads do not tolerate this, so a run
/// that finds no stale read shows a defect of the checks.
pub const BROKEN_CLOCKS: Script = Script {
    name: "broken-clocks",
    clocks: Clocks::Broken,
    ..LEASES
};

/// Disks report syncs that they have not done, and then lose power. No protocol tolerates this, so a run without
/// violations shows a defect of the checks.
pub const LYING_DISKS: Script = Script {
    name: "lying-disks",
    play: play!(failures::lying_disks),
    done: |counts| counts.blackouts,
    ..PLAIN
};

/// Script with this name.
#[must_use]
pub fn named(name: &str) -> Option<&'static Script> {
    SCRIPTS
        .iter()
        .chain([&LYING_DISKS, &BROKEN_CLOCKS])
        .find(|script| script.name == name)
}

impl Script {
    /// Runs rounds until `until`.
    pub async fn run(&self, stage: &Stage, chance: &mut Chance, until: Instant) {
        while Instant::now() < until {
            sleep(chance.millis(200, 1_500)).await;
            let _ended_early = (self.play)(stage, chance).await;
        }
    }
}
