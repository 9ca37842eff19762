//! Tests of the checks in large clusters.

use super::*;

const VOTERS: NodeId = 5;

/// Checks that node 1 starts if the nodes in `silent` have not answered for a second, or not at all if it `is_new`.
/// Gossip suspects node 20. Returns the nodes that all voters probe, and the number of those that node 1 probes alone.
fn checks(members: NodeId, silent: Range<NodeId>, is_new: bool) -> (Vec<NodeId>, usize) {
    let begun = Instant::now();
    let now = begun + Duration::from_secs(1);
    let timing = Timing::new(Duration::from_millis(100), &(500..1_000));
    let mut detector = FailureDetector::new(timing, None);
    let heard = |node| match silent.contains(&node) {
        true => (!is_new).then_some(begun),
        false => Some(now),
    };
    detector.observe(now, &(2..=members).map(|node| (node, heard(node))).collect());
    let is_live_learner = |node| node > VOTERS && node != 20;
    let checks = std::iter::from_fn(|| detector.poll_check(now, is_live_learner));
    let (shared, alone): (Vec<_>, Vec<_>) = checks.partition(|check| check.asks_voters);
    (shared.iter().map(|check| check.node).collect(), alone.len())
}

#[test]
fn all_voters_probe_a_few_silent_learners() {
    assert_eq!(checks(128, 7..10, false), (vec![7, 8, 9], 0));
    assert_eq!(checks(9, 2..10, true), ((2..10).collect(), 0));
}

#[test]
fn in_a_crowd_the_voters_probe_only_voters_and_suspects() {
    assert_eq!(checks(128, 4..129, false), (vec![4, 5, 20], 6));
}

#[test]
fn a_new_controller_first_probes_a_learner_alone() {
    assert_eq!(checks(128, 5..8, true), (vec![5], 2));
}
