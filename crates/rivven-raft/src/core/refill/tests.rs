//! Tests of the floor of a refill.

use super::*;
use crate::types::vote;

/// Answer of a node: its id, its vote, the end of its log and its voters.
fn end(node: NodeId, vote: Vote, (term, index): (u64, u64), configs: &[&[NodeId]]) -> (NodeId, LogEnd) {
    let end = LogEnd {
        vote: vote.into(),
        last: log_id(term, index).into(),
        configs: configs
            .iter()
            .map(|voters| voters.iter().copied().collect())
            .collect(),
    };
    (node, end)
}

/// Checks the floor of node 1, whose last term was 5.
#[track_caller]
fn check<const N: usize>(ends: [(NodeId, LogEnd); N], expected: Option<(u64, u64)>) {
    let expected = expected.map(|(term, index)| log_id(term, index));
    assert_eq!(floor_from(1, 5, &ends.into()), expected);
}

#[test]
fn the_log_of_a_leader_is_a_floor_unless_its_term_is_older() {
    let three: &[&[NodeId]] = &[&[1, 2, 3]];
    check([end(2, vote(5, 2, true), (5, 90), three)], Some((5, 90)));
    check([end(2, vote(4, 2, true), (4, 90), three)], None);
    // A candidate, and a follower.
    check([end(2, vote(6, 2, false), (5, 10), three)], None);
    check([end(2, vote(5, 3, true), (5, 10), three)], None);
}

#[test]
fn the_longest_log_is_a_floor_if_all_other_voters_have_answered() {
    let follower = |node, index, configs| end(node, vote(5, 1, true), (5, index), configs);
    check([], None);
    check([follower(2, 10, &[&[1, 2]])], Some((5, 10)));
    check(
        [follower(2, 10, &[&[1, 2]]), follower(3, 20, &[&[1, 2, 3]])],
        Some((5, 20)),
    );
    check([follower(2, 10, &[&[1, 2], &[1, 2, 3]])], None);
    // Node 1 may have committed entries alone.
    check([follower(2, 10, &[&[1]])], None);
    check([follower(2, 10, &[&[1, 2], &[1]])], None);
}

#[test]
fn a_refill_admits_candidates_from_its_floor_on_and_holds_elections_back() {
    let refill = Refill::new(Some(5));
    assert!(!refill.admits(2, None) && !refill.admits(3, Some(log_id(5, u64::MAX))));
    assert!(refill.admits(2, Some(log_id(6, 1))));
    assert_eq!(refill.refused(), Some(3));
    refill.lower_floor(log_id(5, 90));
    refill.lower_floor(log_id(5, 95));
    assert!(refill.admits(2, Some(log_id(5, 90))) && !refill.admits(2, Some(log_id(5, 89))));
    let mut enabled = Vec::new();
    refill.want_elections(true, |now| enabled.push(now));
    refill.end(|now| enabled.push(now));
    assert_eq!(enabled, [false, true]);
    refill.lower_floor(log_id(5, 90));
    assert!(!refill.is_active() && refill.admits(2, None));
}
