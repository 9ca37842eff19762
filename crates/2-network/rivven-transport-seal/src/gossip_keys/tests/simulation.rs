//! Simulation of key rotation: five nodes exchange datagrams while links break, nodes crash, and controllers
//! overlap or are missing.
//!
//! Replay a seed with a single call of [`survive`]: everything but the keys themselves follows from it. Each
//! [`Fault`] disables a rule of the nodes, and the simulation must detect that.

mod checker;
mod cluster;
mod world;

use std::time::Duration;

use rivven_types::{NodeId, internal::SplitMix64};
use tokio::time::sleep;

use self::{
    cluster::Cluster,
    world::{EVERYBODY, HOW_MANY},
};
use super::made;
use crate::datagram::KeyRing;

const TICK: Duration = Duration::from_millis(200);

/// Number of seasons in a run. Each has a phase with changing controllers, and one without any active
/// controller.
const SEASONS: u32 = 5;
const WITH_CONTROLLER: Duration = Duration::from_secs(75);
const WITHOUT_CONTROLLER: Duration = Duration::from_secs(40);

/// Rule that is disabled in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// A key is activated once a majority has it, even if other live members have not.
    ActivateByMajority,
    /// Nodes do not fetch keys after datagrams that they cannot open.
    NeverFetch,
    /// Acknowledged keys are not on disk.
    KeepNothing,
}

/// State of one run.
struct Run {
    seed: u64,
    random: SplitMix64,
    cluster: Cluster,
    term: u64,
    /// Last controller of this season.
    leader: Option<NodeId>,
}

impl Run {
    fn pick(&mut self) -> NodeId {
        self.random.bits() % EVERYBODY.count() as u64 + 1
    }

    async fn season(&mut self, absent: NodeId) -> Result<(), String> {
        self.cluster.world().has_controller = true;
        self.leader = None;
        let crashes = self.random.happens(0.5);
        if crashes {
            self.cluster.crash(absent).await;
        } else {
            self.cluster.split(&[absent]);
        }
        let ticks = WITH_CONTROLLER.as_millis() / TICK.as_millis();
        for tick in 0..ticks {
            if tick % 120 == 0 || self.random.happens(0.01) {
                self.elect(seed_of(self.seed, self.term));
            }
            if self.random.happens(0.03) {
                self.disturb(absent).await;
            }
            self.tick().await?;
        }
        self.cluster.world().has_controller = false;
        let ticks = WITHOUT_CONTROLLER.as_millis() / TICK.as_millis();
        for tick in 0..ticks {
            match tick {
                20 => self.bring_back(absent),
                120 => self.mend(),
                0..100 if self.random.happens(0.02) => self.disturb(absent).await,
                _ => {}
            }
            self.tick().await?;
        }
        Ok(())
    }

    async fn tick(&mut self) -> Result<(), String> {
        sleep(TICK).await;
        self.cluster.gossip()
    }

    fn elect(&mut self, seed: u64) {
        let node = self.pick();
        let elected = self.cluster.world().elect(node, self.term + 1);
        if elected {
            self.term += 1;
            self.cluster.run_controller(node, self.term, seed);
            self.leader = Some(node);
        }
    }

    /// Injects a random fault, or ends all of them. The node `absent` stays disconnected.
    async fn disturb(&mut self, absent: NodeId) {
        let kind = self.random.bits() % 8;
        let mut one = self.pick();
        let other = self.pick();
        if kind < 2 {
            // A member that is out of reach for the controller, but not for other nodes, delays the rotation.
            one = self.leader.unwrap_or(one);
        }
        if one == absent || other == absent {
            return;
        }
        match kind {
            0..=3 if one != other => {
                self.cluster.cut(one, other);
            }
            4 if self.cluster.world().up.len() * 2 > HOW_MANY + 1 => {
                self.cluster.crash(one).await;
            }
            5 => {
                self.cluster.split(&[one, other]);
            }
            _ => {
                for node in EVERYBODY.filter(|node| *node != absent) {
                    self.cluster.boot(node);
                }
                self.cluster.heal(None);
                self.cluster.split(&[absent]);
            }
        }
    }

    /// Returns the absent node to the cluster while there is no active controller.
    fn bring_back(&mut self, absent: NodeId) {
        self.cluster.boot(absent);
        self.cluster.heal(Some(absent));
    }

    fn mend(&mut self) {
        self.cluster.heal(None);
        self.cluster.start_all();
    }

    /// Crashes all nodes and restarts them.
    async fn blackout(&mut self) -> Result<(), String> {
        for node in EVERYBODY {
            self.cluster.crash(node).await;
        }
        for node in EVERYBODY {
            self.cluster.boot(node);
            self.tick().await?;
        }
        Ok(())
    }
}

fn seed_of(seed: u64, term: u64) -> u64 {
    seed.rotate_left(32) ^ term
}

/// Executes one run. `Err` describes a violated invariant.
async fn survive(seed: u64, first: Option<KeyRing>, fault: Fault) -> Result<(), String> {
    let mut run = Run {
        seed,
        random: SplitMix64::new(seed, 0),
        cluster: Cluster::new(seed, first.as_ref(), fault),
        term: 0,
        leader: None,
    };
    let lived = live(&mut run).await;
    run.cluster.stop();
    lived
}

async fn live(run: &mut Run) -> Result<(), String> {
    for season in 0..SEASONS {
        let absent = run.pick();
        run.season(absent).await?;
        // No controller was active since the absent node returned, so it has caught up by itself.
        let epochs = EVERYBODY.map(|node| run.cluster.epoch(node));
        let oldest = epochs.clone().min();
        let newest = epochs.max();
        if newest > oldest.map(|oldest| oldest + 1) {
            return Err(format!(
                "keys from {oldest:?} to {newest:?} after everything was mended"
            ));
        }
        if season % 2 == 0 {
            run.blackout().await?;
        }
    }
    // A rotation that stands still violates no other invariant.
    match run.cluster.epoch(1) {
        epoch @ 0..8 => Err(format!("only {epoch} keys in a whole run")),
        _ => Ok(()),
    }
}

fn bootstrap() -> Option<KeyRing> {
    Some(KeyRing::bootstrap(made(1)))
}

#[tokio::test(start_paused = true)]
async fn nodes_that_reach_each_other_can_decrypt_each_other_despite_faults() {
    for seed in 0..rounds(2, 6) {
        let lived = survive(seed, bootstrap(), Fault::None).await;
        println!("replay with survive({seed}, bootstrap(), Fault::None): {lived:?}");
        lived.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_without_an_initial_key_creates_one_despite_faults() {
    for seed in 100..100 + rounds(1, 3) {
        let lived = survive(seed, None, Fault::None).await;
        println!("replay with survive({seed}, None, Fault::None): {lived:?}");
        lived.unwrap();
    }
}

/// Checks that most runs detect a disabled rule.
async fn found(fault: Fault, shows: &str) {
    let mut found = 0;
    for seed in 0..4 {
        let lived = survive(seed, bootstrap(), fault).await;
        println!("replay with survive({seed}, bootstrap(), Fault::{fault:?}): {lived:?}");
        found += usize::from(lived.is_err_and(|broken| broken.contains(shows)));
    }
    assert!(found >= 3, "found in {found} of 4 runs");
}

#[tokio::test(start_paused = true)]
async fn the_simulation_detects_a_key_that_is_used_too_early() {
    found(Fault::ActivateByMajority, "does not understand").await;
}

#[tokio::test(start_paused = true)]
async fn the_simulation_detects_a_node_that_does_not_fetch_missing_keys() {
    found(Fault::NeverFetch, "does not understand").await;
}

#[tokio::test(start_paused = true)]
async fn the_simulation_detects_an_acknowledged_key_lost_in_a_power_cut() {
    found(Fault::KeepNothing, "another key").await;
}

/// Number of seeds of a test: `few`, or `all` if `RIVVEN_SWEEPS` is set, as by `cargo xtask ci --long`.
fn rounds(few: u64, all: u64) -> u64 {
    std::env::var_os("RIVVEN_SWEEPS").map_or(few, |_| all)
}
