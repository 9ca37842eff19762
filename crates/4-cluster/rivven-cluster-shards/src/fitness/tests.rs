//! Verdicts of node 1 in a set of four shards.

use rivven_types::{BootEpoch, InstanceId};

use super::*;

fn start(node: NodeId) -> Start {
    Start {
        node,
        instance: InstanceId::from_bytes([1; 16]),
        boot_epoch: BootEpoch(2),
    }
}

/// Node 1, and node 2, which owns all shards.
struct Pair {
    fitness: Fitness,
    peer: Peer,
    now: Instant,
}

impl Pair {
    fn new() -> Self {
        let mut pair = Self {
            fitness: Fitness::default(),
            peer: Peer {
                server: ShardServer::new(start(2)),
                is_drained: false,
                is_older: true,
            },
            now: Instant::now(),
        };
        pair.review_after(Duration::ZERO);
        pair
    }

    fn trial(&self) -> Option<u32> {
        self.fitness.declaration(start(1), false).trial
    }

    fn review_after(&mut self, time: Duration) -> Option<Unfit> {
        self.now += time;
        let facts = Facts {
            now: self.now,
            me: 1,
            count: 4,
            is_drained: false,
            is_spare: false,
            grants_trials: false,
            asked: self.trial(),
            peers: std::slice::from_ref(&self.peer),
            owner: &|_| Some(2),
        };
        self.fitness.review(&facts);
        self.fitness.unfit()
    }

    fn fail(&mut self, shard: u32) -> Option<Unfit> {
        self.fitness.failed(shard, Duration::ZERO);
        self.review_after(Duration::ZERO)
    }

    fn fail_at_peer(&mut self, shard: u32) -> Option<Unfit> {
        self.peer.server.failed.insert(shard);
        self.review_after(Duration::ZERO)
    }
}

#[test]
fn a_process_is_unfit_until_its_first_gain() {
    let mut pair = Pair::new();
    assert_eq!(pair.fitness.unfit(), Some(Unfit::Untried));
    assert_eq!(pair.trial(), Some(1));
    pair.fitness.gained(1, Duration::ZERO);
    assert_eq!(pair.review_after(Duration::ZERO), None);
    let declared = pair.fitness.declaration(start(1), false);
    assert_eq!(declared, ShardServer::new(start(1)));
}

#[test]
fn a_trial_that_the_controller_ignores_is_waived() {
    let mut pair = Pair::new();
    assert_eq!(pair.review_after(TRIAL_WAIT / 2), Some(Unfit::Untried));
    assert_eq!(pair.review_after(TRIAL_WAIT / 2), None);
    assert_eq!(pair.trial(), None);
}

#[test]
fn a_blamed_process_asks_again_after_growing_pauses() {
    let mut pair = Pair::new();
    for pause in [FIRST_PAUSE, 2 * FIRST_PAUSE, 4 * FIRST_PAUSE] {
        assert_eq!(pair.fail(1), Some(Unfit::Failing));
        pair.review_after(pause / 2);
        assert_eq!(pair.trial(), None);
        assert_eq!(pair.review_after(pause / 2), Some(Unfit::Failing));
        assert_eq!(pair.trial(), Some(1));
    }
    pair.fitness.gained(1, Duration::ZERO);
    assert_eq!(pair.review_after(Duration::ZERO), None);
}

#[test]
fn a_poisoned_shard_hides_no_broken_release() {
    let mut pair = Pair::new();
    pair.fail(1);
    assert_eq!(pair.fail_at_peer(1), Some(Unfit::Untried));
    assert_eq!(pair.trial(), Some(2));
    assert_eq!(pair.fail(2), Some(Unfit::Failing));
}

#[test]
fn a_common_outage_is_excused_for_good_and_ends_the_trials() {
    let mut pair = Pair::new();
    for shard in [1, 2] {
        pair.fail(shard);
        pair.fail_at_peer(shard);
    }
    assert_eq!(pair.review_after(MAX_PAUSE), None);
    assert_eq!(pair.trial(), None);
    pair.peer.server.failed.clear();
    assert_eq!(pair.review_after(Duration::ZERO), None);
    pair.review_after(MAX_PAUSE);
    assert_eq!(pair.trial(), Some(1));
    pair.fitness.gained(1, Duration::ZERO);
    assert_eq!(pair.fitness.failed_count(), 0);
}

#[test]
fn a_process_that_has_gained_is_blamed_only_by_an_older_one() {
    for (is_older, verdict) in [(true, Some(Unfit::Failing)), (false, None)] {
        let mut pair = Pair::new();
        pair.peer.is_older = is_older;
        pair.fitness.gained(1, Duration::ZERO);
        assert_eq!(pair.fail(3), verdict);
    }
}

#[test]
fn a_gain_may_be_as_slow_as_those_of_other_servers() {
    let mut pair = Pair::new();
    assert_eq!(pair.fitness.hang_time(), HANG_TIME);
    pair.peer.server.slowest_gain_s = 60;
    pair.review_after(Duration::ZERO);
    assert_eq!(pair.fitness.hang_time(), Duration::from_secs(240));
}
