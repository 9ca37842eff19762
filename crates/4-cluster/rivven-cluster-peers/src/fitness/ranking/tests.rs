//! Tests of the ranks of slow and flapping nodes.

use Node::*;

use super::{Slowness::*, *};

/// Fault of a node, with times in ms.
#[derive(Clone, Copy, Debug)]
enum Node {
    Well,
    Dead,
    Syncs(u64),
    Late(u64),
    /// Its link is full.
    Full,
    /// Its link is full, and slower than the others.
    Thin,
    /// It says that it has flapped as the controller.
    Flapped,
    /// Away for the first time within each second one.
    Flaps(u64, u64),
}

impl Node {
    fn seen(self, ms: u64) -> Seen {
        let mut condition = Condition::default();
        match self {
            Dead => return Seen::default(),
            Syncs(sync) => condition.sync = Duration::from_millis(sync),
            Late(late) => condition.late = Duration::from_millis(late),
            Full => condition.bandwidth = Some(crate::condition::Bandwidth::default()),
            Thin => {
                let own = 1;
                let of_others = Some(100);
                condition.bandwidth = Some(crate::condition::Bandwidth { own, of_others });
            }
            Flapped => condition.has_flapped = true,
            Well | Flaps(..) => {}
        }
        Seen {
            answers: !matches!(self, Flaps(away, period) if ms % period < away),
            round_trip: Duration::ZERO,
            condition: Some(condition),
        }
    }
}

/// Faults and avoided nodes according to controller 1, after phases of so many seconds.
fn after(phases: &[(u64, [Node; 3])]) -> (Vec<(NodeId, Slowness)>, Vec<NodeId>) {
    let limits = Limits::new(1_250, 1_250);
    let begun = Instant::now();
    let mut ranking = Ranking::new(1, begun);
    let mut ranks = BTreeMap::new();
    let mut ms = 0;
    for (seconds, nodes) in phases {
        for _ in 0..seconds * 10 {
            ms += 100;
            let seen = (1..).zip(nodes).map(|(id, node)| (id, node.seen(ms))).collect();
            let now = begun + Duration::from_millis(ms);
            ranks = ranking.observe(now, limits, &[1, 2, 3].into(), &seen);
        }
    }
    let faults = ranks
        .iter()
        .filter_map(|(node, rank)| Some((*node, rank.slowness?)));
    let avoided = ranks.iter().filter(|(_, rank)| rank.is_avoided);
    (faults.collect(), avoided.map(|(node, _)| *node).collect())
}

#[test]
fn a_node_is_slow_only_if_most_voters_are_much_faster() {
    assert_eq!(
        after(&[(2, [Well, Syncs(300), Well])]),
        (vec![(2, Disk)], vec![2])
    );
    assert_eq!(
        after(&[(2, [Late(80), Well, Late(10)])]),
        (vec![(1, Process)], vec![1])
    );
    for nodes in [
        [Well, Syncs(200), Late(30)],
        [Syncs(600); 3],
        [Well, Syncs(600), Syncs(200)],
        [Well, Syncs(600), Dead],
    ] {
        assert_eq!(after(&[(60, nodes)]), (vec![], vec![]), "{nodes:?}");
    }
}

#[test]
fn a_fault_of_all_nodes_may_begin_and_end_at_different_moments() {
    let one = [Well, Syncs(2_000), Well];
    let phases = [(1, one), (9, [Syncs(2_000); 3]), (4, one), (1, [Well; 3])];
    assert_eq!(after(&phases), (vec![], vec![]));
}

#[test]
fn short_outages_add_up_and_rare_or_tiny_ones_do_not() {
    let flapping = (vec![(2, Flapping)], vec![2]);
    assert_eq!(after(&[(6, [Well, Flaps(500, 1_400), Well])]), flapping);
    assert_eq!(after(&[(28, [Well, Flaps(500, 5_000), Well])]), flapping);
    assert_eq!(after(&[(45, [Well, Flaps(2_000, 10_000), Well])]), flapping);
    for node in [Flaps(200, 1_000), Flaps(500, 15_000), Flaps(9_000, 10_000)] {
        assert_eq!(after(&[(300, [Well, node, Well])]), (vec![], vec![]), "{node:?}");
    }
}

#[test]
fn the_controller_is_back_once_its_followers_answer_however_few_they_are() {
    for count in 1..=5 {
        let voters: BTreeSet<NodeId> = (1..=count).collect();
        let begun = Instant::now();
        let mut ranking = Ranking::new(1, begun);
        let mut ranks = BTreeMap::new();
        // No follower answers in the first second.
        for ms in (100..=5_000).step_by(100) {
            let node = |id| if id == 1 { Well } else { Flaps(1_000, 60_000) };
            let seen = voters.iter().map(|id| (*id, node(*id).seen(ms))).collect();
            let now = begun + Duration::from_millis(ms);
            ranks = ranking.observe(now, Limits::new(1_250, 1_250), &voters, &seen);
        }
        assert!(ranks[&1].sets_pace, "{count} voters");
    }
}

#[test]
fn outages_of_all_followers_at_once_count_against_the_controller() {
    let flaps = Flaps(500, 1_400);
    assert_eq!(
        after(&[(9, [Well, flaps, flaps])]),
        (vec![(1, Flapping)], vec![1])
    );
    assert_eq!(after(&[(9, [Well, flaps, Dead])]), (vec![], vec![]));
}

#[test]
fn outages_of_most_followers_in_turn_count_against_the_controller() {
    let one = Flaps(400, 1_300);
    let other = Flaps(400, 1_900);
    assert_eq!(after(&[(7, [Well, one, other])]), (vec![(1, Flapping)], vec![1]));
    let phases = [(6, [Well, one, Well]), (60, [Well, one, Flaps(200, 4_000)])];
    assert_eq!(after(&phases), (vec![(2, Flapping)], vec![2]));
}

#[test]
fn many_short_gaps_of_most_followers_count_against_the_controller() {
    let one = Flaps(100, 700);
    let other = Flaps(100, 1_100);
    assert_eq!(after(&[(12, [Well, one, other])]), (vec![(1, Flapping)], vec![1]));
    for nodes in [
        [Well, one, Well],
        [Well, one, one],
        [Well, Flaps(100, 4_700), Flaps(100, 5_100)],
        [Late(15), one, other],
        [Syncs(100), one, other],
    ] {
        assert_eq!(after(&[(300, nodes)]), (vec![], vec![]), "{nodes:?}");
    }
}

#[test]
fn a_controller_that_is_elected_again_remembers_that_it_flaps() {
    let flapped = [Flapped, Well, Well];
    assert_eq!(after(&[(1, flapped)]), (vec![(1, Flapping)], vec![1]));
    assert_eq!(after(&[(30, flapped)]), (vec![], vec![]));
}

#[test]
fn a_controller_believes_its_predecessor_that_it_flaps() {
    let told = (1, [Well, Flapped, Well]);
    assert_eq!(after(&[told]), (vec![(2, Flapping)], vec![2]));
    assert_eq!(after(&[told, (3, [Well; 3])]), (vec![], vec![2]));
}

#[test]
fn a_finding_ends_with_its_cause_and_the_node_is_avoided_for_longer() {
    for (sick, hold_s) in [(Syncs(300), 15), (Flaps(500, 1_400), 30)] {
        let later = |seconds| after(&[(60, [Well, sick, Well]), (seconds, [Well; 3])]);
        assert_eq!(later(4), (vec![], vec![2]), "{sick:?}");
        assert_eq!(later(hold_s).1, [2], "{sick:?}");
        assert_eq!(later(hold_s + 5).1, [0; 0], "{sick:?}");
    }
}

#[test]
fn a_controller_with_a_full_link_blames_no_follower_for_late_heartbeats() {
    let flaps = Flaps(500, 1_000);
    let phases = [(5, [Well, flaps, Well]), (9, [Thin, flaps, Well])];
    assert_eq!(after(&phases), (vec![(1, Bandwidth)], vec![1]));
}

#[test]
fn a_full_link_does_not_excuse_the_only_follower_with_outages() {
    let flaps = Flaps(500, 1_400);
    let before = (6, [Well, flaps, Well]);
    let full = (30, [Full, flaps, Well]);
    assert_eq!(after(&[before, full]), (vec![(2, Flapping)], vec![2]));
    assert_eq!(after(&[(6, [Full, flaps, Well])]), (vec![(2, Flapping)], vec![2]));
    let in_turn = [Full, flaps, Flaps(500, 1_900)];
    assert_eq!(after(&[(300, in_turn)]), (vec![], vec![]));
    assert_eq!(after(&[before, (9, [Full, flaps, flaps])]), (vec![], vec![]));
}

#[test]
fn a_present_fault_counts_before_a_past_one() {
    let phases = [(3, [Well, Syncs(300), Well]), (3, [Late(80), Well, Well])];
    assert_eq!(after(&phases), (vec![(1, Process)], vec![1]));
}
