//! Each state of a node yields its problems, with their causes.

use std::time::Duration;

use super::*;

/// Modifies the facts of a healthy node; `expected` lists the code of each problem and a part of its message.
fn check(state: &str, change: impl FnOnce(&mut Facts), expected: &[(&str, &str)]) {
    let mut facts = Facts::healthy();
    change(&mut facts);
    let found = of(&facts);
    let fits = found.len() == expected.len()
        && found
            .iter()
            .zip(expected)
            .all(|(found, (code, part))| found.code == *code && found.message.contains(part));
    assert!(fits, "{state}: {found:#?}");
}

fn silence(facts: &mut Facts, nodes: &[u64], quorum: bool) {
    facts.silent = nodes
        .iter()
        .map(|node| (*node, "no node answered".into()))
        .collect();
    let raft = facts.raft.as_mut().unwrap();
    raft.no_quorum = (!quorum).then(|| "no leader is elected".into());
}

#[test]
fn each_state_names_its_cause_and_a_remedy() {
    check("healthy", |_| {}, &[]);
    check(
        "one of three died",
        |facts| silence(facts, &[3], true),
        &[(
            "member-unreachable",
            "voter 3 does not answer this node (no node answered): start it",
        )],
    );
    check(
        "the others died, or this node is cut off",
        |facts| silence(facts, &[2, 3], false),
        &[
            (
                "no-quorum",
                "nodes 2, 3 do not answer (this node reaches no other",
            ),
            ("member-unreachable", "voter 2"),
            ("member-unreachable", "voter 3"),
        ],
    );
    check(
        "two of three after a power failure, before they elect",
        |facts| silence(facts, &[3], false),
        &[
            ("no-quorum", "node 3 does not answer; start"),
            ("member-unreachable", "voter 3"),
        ],
    );
    check(
        "all nodes answer, but none is elected",
        |facts| silence(facts, &[], false),
        &[("no-quorum", "no leader is elected; more than half")],
    );
    check(
        "the clock is off",
        |facts| facts.ahead_ms.values_mut().for_each(|ahead| *ahead = 3_600_000),
        &[("clock-off", "60 min ahead")],
    );
}

#[test]
fn an_address_is_named_unless_something_else_explains_it() {
    let typo = |facts: &mut Facts| {
        let addr = "nod3:9093".parse().unwrap();
        facts.unanswered = vec![(addr, "cannot look up nod3".into())];
    };
    let named = [(
        "peer-unreachable",
        "names nod3:9093, where no member answers: cannot look up nod3",
    )];
    check("a name does not resolve", typo, &named);
    check(
        "a name does not resolve, and there is no cluster yet",
        |facts| {
            typo(facts);
            (facts.raft, facts.founding) = (None, Err("waiting".into()));
        },
        &named,
    );
    check(
        "a voter was dead when this node started",
        |facts| {
            typo(facts);
            silence(facts, &[3], true);
        },
        &[("member-unreachable", "voter 3")],
    );
}

#[test]
fn gossip_is_blocked_only_where_a_member_answers_otherwise() {
    check(
        "gossip is blocked",
        |facts| facts.unknown_to_gossip = vec![2],
        &[("gossip-blocked", "node 2 answers")],
    );
    check(
        "gossip has only just begun",
        |facts| (facts.unknown_to_gossip, facts.age) = (vec![2], Duration::ZERO),
        &[],
    );
    check(
        "stopped for another reason",
        |facts| {
            silence(facts, &[], false);
            facts.raft.as_mut().unwrap().down = Some("the disk is full".into());
        },
        &[],
    );
}

/// Provokes and resolves `revocations-nearly-full`.
#[test]
fn the_leader_warns_of_many_revocations_until_one_is_deleted() {
    let many = rivven_cluster_metadata::certificates::CertificateRegistry::MAX_REVOCATIONS / 10 * 9;
    let warning = [("revocations-nearly-full", "`rivven-node cert unrevoke --ended`")];
    for (revocations, expected) in [(many, &warning[..]), (many - 1, &[])] {
        let on_leader = |facts: &mut Facts| {
            facts.raft.as_mut().unwrap().leader = Some(facts.node);
            facts.limits = vec![limits::LimitUse::of_revocations(revocations)];
        };
        check("soon nothing can be revoked", on_leader, expected);
    }
}

#[test]
fn paths_can_be_typed() {
    assert_eq!(shell_quoted("/var/lib/rivven/1"), "/var/lib/rivven/1");
    assert_eq!(shell_quoted("/my data/it's"), r"'/my data/it'\''s'");
}

#[test]
fn the_node_whose_clock_is_off_says_so_and_the_others_do_not() {
    const H: i64 = 3_600_000;
    let check = |ahead: &[i64], expected: Option<&str>| {
        let ahead = (2..).zip(ahead.iter().copied()).collect();
        let found = clock_problem(1, &ahead).map(|problem| problem.message);
        match (&found, expected) {
            (None, None) => {}
            (Some(found), Some(expected)) if found.contains(expected) => {}
            _ => panic!("{ahead:?}: {found:?}, expected {expected:?}"),
        }
    };
    check(&[], None);
    check(&[9_000, -9_000], None);
    check(
        &[5 * H, 5 * H],
        Some("wrong: it is 5 h ahead of those of nodes 2, 3"),
    );
    check(&[-30_000, -31_000], Some("30 s behind"));
    check(&[5 * H, 0], None);
    check(
        &[5 * H],
        Some("differ: that of node 1 is 5 h ahead of that of node 2"),
    );
    check(&[0, 0, 5 * H, 5 * H], None);
    check(&[0, 5 * H, 5 * H, 5 * H], Some("nodes 3, 4, 5"));
    check(&[5 * H, -5 * H], Some("differ: that of node 1 is 5 h ahead"));
    check(&[i64::MIN, i64::MIN], Some("days behind"));
}
