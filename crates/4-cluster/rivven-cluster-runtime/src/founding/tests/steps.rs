//! Next steps of a node without a founding.

use std::{assert_matches, time::Duration};

use rivven_cluster_config::settings::Rule;
use rivven_transport::PeerIdentity;
use tokio::time::Instant;

use super::*;
use crate::founding::{
    discovery::Discovery,
    plan::{ALONE_AFTER, PeerReply, Planner, Step, Wait},
};

/// Next step of node 2 with the rule `rule`, `waited` after it started the discovery. `peers` lists the configured
/// addresses with the nodes that answered there, `others` the known nodes with their rules and views.
fn next(rule: Rule, peers: &[(&str, &[NodeId])], others: &[(NodeId, Rule, View)], waited: Duration) -> Step {
    next_with([PermitState::Usable; 3], rule, peers, others, waited)
}

/// [`next`] with the permits of the nodes 1 to 3.
fn next_with(
    permits: [PermitState; 3],
    rule: Rule,
    peers: &[(&str, &[NodeId])],
    others: &[(NodeId, Rule, View)],
    waited: Duration,
) -> Step {
    let now = Instant::now();
    let mut discovery = Discovery::new(peers.iter().map(|(name, _)| name.parse().unwrap()));
    for (name, nodes) in peers {
        let answer = |node: &NodeId| {
            let identity = PeerIdentity {
                node: *node,
                instance: instance(u8::try_from(*node).unwrap()),
                boot_epoch: BootEpoch(1),
            };
            (format!("10.0.0.{node}:9093").parse().unwrap(), identity)
        };
        let answers: Vec<_> = nodes.iter().map(answer).collect();
        discovery.tried(&name.parse().unwrap(), &answers, now);
    }
    let reply = |(node, rule, view): &(NodeId, Rule, View)| {
        let reply = PeerReply {
            instance: instance(u8::try_from(*node).unwrap()),
            view: view.clone(),
            report: Some(report(*rule)),
            permit: permits[usize::try_from(*node).unwrap() - 1],
        };
        (*node, reply)
    };
    let planner = Planner {
        local: &local(),
        rule,
        permit: permits[1],
        discovery: &discovery,
        replies: &others.iter().map(reply).collect(),
        waited,
        may_have_run: false,
    };
    planner.next()
}

/// Asserts that node 2 waits. `expected` has the code of the problem, or an empty string if no operator action is
/// needed, and parts of the message.
fn check(
    rule: Rule,
    peers: &[(&str, &[NodeId])],
    others: &[(NodeId, Rule, View)],
    expected: (&str, &[&str]),
) {
    let (code, text) = match next(rule, peers, others, Duration::ZERO) {
        Step::Wait(Wait::For(text)) => (String::new(), text),
        Step::Wait(Wait::NeedsOperator(problem)) => (problem.code, problem.message),
        step => panic!("{step:?}"),
    };
    assert_eq!(code, expected.0, "{text}");
    for part in expected.1 {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

const fn looking(node: NodeId, rule: Rule) -> (NodeId, Rule, View) {
    (node, rule, View::Looking)
}

#[test]
fn a_node_that_counts_founders_says_for_whom_it_waits() {
    let one = Rule::Count(1);
    let three = Rule::Count(3);
    check(
        three,
        &[("r:1", &[2])],
        &[],
        (
            "",
            &[
                "waiting for 1, 3",
                "`raft.founders: 3`",
                "no node answered at r:1",
            ],
        ),
    );
    check(
        three,
        &[("r:1", &[2, 3])],
        &[looking(3, three)],
        ("", &["waiting for 1;", "nodes 3 answered"]),
    );
    check(three, &[], &[], ("", &["`raft.peers` is empty"]));
    check(
        one,
        &[("r:1", &[2])],
        &[],
        ("", &["this node joins", "once node 1 has founded it"]),
    );
    let told = "node 2 has `raft.founders: 3`, node 1 has `raft.founders: 2`; set the same";
    check(
        three,
        &[("r:1", &[1, 2])],
        &[looking(1, Rule::Count(2))],
        ("founders-differ", &[told]),
    );
}

#[test]
fn a_node_without_a_number_of_founders_says_what_is_missing() {
    let three = Rule::Count(3);
    let peers = |node| (node, Rule::Peers, View::Resolved(set(THREE)));
    let unset = "founders-unset";
    check(
        Rule::Peers,
        &[("r:1", &[2, 3])],
        &[],
        (unset, &["r:1", "(2, 3)", "set `raft.founders`"]),
    );
    check(
        Rule::Peers,
        &[("r:1", &[2])],
        &[],
        (unset, &["this node itself", "leave `raft.peers` empty"]),
    );
    check(
        Rule::Peers,
        &[("a:1", &[1]), ("c:1", &[])],
        &[peers(1)],
        ("", &["waiting for c:1"]),
    );
    check(
        Rule::Peers,
        &[("a:1", &[1])],
        &[peers(1)],
        ("founders-differ", &["founders 1, 2, node 1 of 1, 2, 3"]),
    );
    check(
        Rule::Peers,
        &[("a:1", &[1])],
        &[looking(1, three)],
        ("founders-differ", &["node 2 has no", "founders: 3"]),
    );
    check(
        Rule::Peers,
        &[("a:1", &[3])],
        &[looking(3, Rule::Never)],
        ("founding-off", &["node 3 runs an earlier release"]),
    );
}

#[test]
fn a_node_founds_when_all_agree_and_joins_whatever_exists() {
    let alone = Step::Found(BTreeMap::new());
    // IP addresses and an empty list do not need `raft.founders`.
    assert_eq!(next(Rule::Peers, &[], &[], Duration::ZERO), alone);
    assert_eq!(
        next(Rule::Peers, &[("10.0.0.2:9093", &[2])], &[], Duration::ZERO),
        alone
    );
    let both = View::Resolved(set(&[(2, 2), (3, 3)]));
    let founds = next(
        Rule::Peers,
        &[("c:1", &[3])],
        &[(3, Rule::Peers, both)],
        Duration::ZERO,
    );
    assert_matches!(&founds, Step::Found(others) if others[&3].addr.to_string() == "c:1");
    // Node 2 lost its disk, or is no founder: it joins, whatever its settings.
    let exists = founding(7, &[(1, 1), (2, 8), (3, 3)]);
    for rule in [Rule::Peers, Rule::Count(3), Rule::Count(1)] {
        let met = [(3, Rule::Peers, View::Accepted(exists.clone()))];
        let step = next(rule, &[("c:1", &[3]), ("d:1", &[])], &met, Duration::ZERO);
        assert_eq!(step, Step::Join(vec![(3, exists.clone())]), "{rule:?}");
    }
}

#[test]
fn founders_need_an_order_or_the_permit_of_the_lowest_id_and_no_used_one() {
    use PermitState::{Expired, Missing, OfLowerNode, Ordered, ReadOnly, Usable, Used};
    let both = [(3, Rule::Peers, View::Resolved(set(&[(2, 2), (3, 3)])))];
    let refusal = |own, other| match next_with(
        [Missing, own, other],
        Rule::Peers,
        &[("c:1", &[3])],
        &both,
        Duration::ZERO,
    ) {
        Step::Found(_) => None,
        Step::Wait(Wait::NeedsOperator(problem)) if problem.code == "founding-off" => Some(problem.message),
        step => panic!("{step:?}"),
    };
    for (own, other) in [
        (Usable, OfLowerNode),
        (Usable, Missing),
        (Ordered, Used),
        (Used, Ordered),
        (Missing, Ordered),
    ] {
        assert_eq!(refusal(own, other), None);
    }
    for (own, other, cause) in [
        (Used, OfLowerNode, "node 2 has used"),
        (Usable, Used, "node 3 has used"),
        (Missing, Usable, "node 2 has no permit"),
        (Expired, OfLowerNode, "older than a week"),
        (ReadOnly, OfLowerNode, "read-only"),
        (OfLowerNode, OfLowerNode, "node 2 is not the lowest id"),
    ] {
        let message = refusal(own, other).unwrap();
        assert!(
            message.contains(cause) && message.contains("rivven-node found"),
            "{message}"
        );
    }
}

#[test]
fn a_node_that_founds_alone_first_looks_for_a_cluster() {
    let first = LocalIdentity {
        node: 1,
        instance: instance(1),
        ..local()
    };
    let now = Instant::now();
    let step = |answers: bool, may_have_run, waited| {
        let name: PeerAddr = "r:1".parse().unwrap();
        let mut discovery = Discovery::new([name.clone()]);
        let identity = PeerIdentity {
            node: 1,
            instance: instance(1),
            boot_epoch: BootEpoch(1),
        };
        discovery.tried(&name, &[(name.clone(), identity)][..usize::from(answers)], now);
        let planner = Planner {
            local: &first,
            rule: Rule::Count(1),
            permit: PermitState::Usable,
            discovery: &discovery,
            replies: &BTreeMap::new(),
            waited,
            may_have_run,
        };
        matches!(planner.next(), Step::Found(_))
    };
    assert!(step(true, false, Duration::ZERO) && step(false, true, ALONE_AFTER));
    assert!(!step(false, false, Duration::ZERO) && !step(true, true, Duration::ZERO));
}
