//! Accepting a proposed founding, and problems between two nodes.

use rivven_cluster_config::settings::Rule;

use super::*;
use crate::founding::accept::{Decision, decide, judge};

/// Decision of node 2 on a proposal, or the code of its refusal.
fn judged(
    accepted: Option<&Founding>,
    findings: &Findings,
    proposer: NodeId,
    proposal: &Founding,
) -> Result<Decision, String> {
    let decision = decide(&local(), accepted, findings, (proposer, proposal));
    decision.map_err(|refused| refused.code)
}

#[test]
fn a_founding_is_accepted_only_by_those_who_see_the_same() {
    let check = |rule, nodes: Option<&[(NodeId, u8)]>, proposer, proposal: &[(NodeId, u8)], expected| {
        let findings = Findings {
            resolved: nodes.map(set),
            report: Some(report(rule)),
            looked: true,
        };
        let decision = judged(None, &findings, proposer, &founding(7, proposal));
        let expected: Result<Decision, &str> = expected;
        assert_eq!(
            decision,
            expected.map_err(str::to_owned),
            "{rule:?} {nodes:?} {proposal:?}"
        );
    };
    let accept = Ok(Decision::Accept);
    check(Rule::Peers, Some(THREE), 1, THREE, accept);
    check(Rule::Peers, None, 1, THREE, Err("founders-unknown"));
    check(Rule::Peers, Some(THREE), 3, THREE, Err("not-lowest"));
    check(
        Rule::Peers,
        Some(THREE),
        1,
        &[(1, 1), (2, 2)],
        Err("founders-differ"),
    );
    check(
        Rule::Peers,
        Some(THREE),
        1,
        &[(1, 1), (2, 2), (3, 8)],
        Err("duplicate-node-id"),
    );
    // With `raft.founders`, the other founders need not have been found.
    check(Rule::Count(3), None, 1, THREE, accept);
    check(Rule::Count(3), None, 3, THREE, Err("not-lowest"));
    check(
        Rule::Count(3),
        None,
        1,
        &[(1, 1), (2, 8), (3, 3)],
        Err("duplicate-node-id"),
    );
    check(Rule::Count(2), None, 1, THREE, Err("founders-differ"));
    check(Rule::Count(4), None, 1, THREE, Err("founders-differ"));
    check(
        Rule::Count(3),
        Some(THREE),
        2,
        &[(2, 2), (3, 3)],
        Err("founders-differ"),
    );
}

#[test]
fn a_founding_is_accepted_once_and_refused_by_nodes_that_still_search_or_join() {
    let early = judged(None, &Findings::default(), 1, &founding(7, THREE));
    assert_eq!(early.unwrap_err(), "founders-unknown");
    let mut joins = report(Rule::Count(3));
    joins.joins = true;
    let findings = Findings {
        resolved: None,
        report: Some(joins),
        looked: true,
    };
    let certificates = judged(None, &findings, 1, &founding(7, THREE));
    assert_eq!(certificates.unwrap_err(), "founders-unknown");

    let accepted = |proposal: &Founding| judged(Some(&founding(7, THREE)), &Findings::default(), 1, proposal);
    let mut moved = founding(7, THREE);
    moved.founders.get_mut(&3).unwrap().addr = "elsewhere:1".parse().unwrap();
    for same in [founding(7, THREE), moved] {
        assert_eq!(accepted(&same), Ok(Decision::AlreadyAccepted));
    }
    for other in [founding(8, THREE), founding(7, &[(1, 8), (2, 2), (3, 3)])] {
        assert_eq!(accepted(&other).unwrap_err(), "other-founding");
    }
}

#[test]
fn two_foundings_are_told_apart_by_what_became_of_them() {
    let check = |mine: View, theirs: View, expected: Option<(&str, &[&str])>| {
        let problem = judge(&local(), &mine, 3, &theirs);
        assert_eq!(
            problem.as_ref().map(|problem| problem.code.as_str()),
            expected.map(|(code, _)| code)
        );
        for part in expected.map_or(&[][..], |(_, parts)| parts) {
            let message = &problem.as_ref().unwrap().message;
            assert!(message.contains(part), "{part:?} is not in {message}");
        }
    };
    let accepted = |id, nodes| View::Accepted(founding(id, nodes));
    check(View::Looking, accepted(7, THREE), None);
    check(accepted(7, THREE), View::Resolved(set(&[(2, 2), (3, 3)])), None);
    check(accepted(7, THREE), accepted(7, THREE), None);
    check(
        accepted(7, THREE),
        accepted(8, THREE),
        Some(("other-founding", &["two clusters"])),
    );
    // A node that returns with its data from before a recovery gets this error, as do the nodes that it contacts.
    let old = founding(7, THREE);
    let once = recovered(8, &old);
    let twice = recovered(9, &recovered(8, &old));
    for (newer, older) in [(&once, &old), (&twice, &old), (&twice, &once)] {
        let said: &[&str] = &["node 3 is shut out", "rivven-node reset"];
        let newer = View::Accepted(newer.clone());
        let older = View::Accepted(older.clone());
        check(newer.clone(), older.clone(), Some(("cluster-recovered", said)));
        check(older, newer, Some(("cluster-recovered", &["node 2 is shut out"])));
    }
    // Two survivors that were recovered independently form two clusters.
    check(
        View::Accepted(once),
        View::Accepted(recovered(10, &old)),
        Some(("other-founding", &["separate recoveries", "two clusters"])),
    );
}
