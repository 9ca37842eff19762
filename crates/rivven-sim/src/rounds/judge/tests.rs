//! Verdicts that the judge must accept, and those that it must reject.

use super::*;

fn situation(nodes: NodeId, fault: Fault, cut: &[(NodeId, NodeId)]) -> Situation {
    Situation {
        nodes: (1..=nodes).collect(),
        faults: [(3, vec![fault])].into(),
        down: (fault == Fault::PowerCut).then_some(3).into_iter().collect(),
        cut: cut.iter().copied().collect(),
    }
}

fn verdict(asked: NodeId, findings: &[(&str, NodeId)]) -> ClusterHealth {
    let mut verdict = ClusterHealth::default();
    verdict.asked = asked;
    for (code, node) in findings {
        let mut finding = HealthFinding::default();
        (finding.code, finding.nodes) = ((*code).to_owned(), vec![*node]);
        verdict.findings.push(finding);
    }
    verdict
}

#[test]
fn a_verdict_names_the_sick_node_with_its_cause() {
    let check = |fault, cut: &[_], findings: &[_], expected: Option<&str>| {
        let wrong = names(&situation(3, fault, cut), &verdict(1, findings));
        assert_eq!(wrong.len(), usize::from(expected.is_some()), "{wrong:?}");
        assert!(wrong.concat().contains(expected.unwrap_or_default()), "{wrong:?}");
    };
    let unnamed_disk = Some("does not name [Disk] of node 3");
    check(Fault::HungDisk, &[], &[("disk-hung", 3)], None);
    check(Fault::HungDisk, &[], &[], unnamed_disk);
    check(Fault::HungDisk, &[], &[("member-unreachable", 3)], unnamed_disk);
    check(
        Fault::HungDisk,
        &[],
        &[("disk-hung", 3), ("disk-hung", 2)],
        Some("healthy disk of node 2"),
    );
    check(Fault::PowerCut, &[], &[("member-unreachable", 3)], None);
    check(
        Fault::PowerCut,
        &[],
        &[("member-unreachable", 2)],
        Some("[Down] of node 3"),
    );
    check(Fault::CutLinks, &[(2, 3)], &[("member-unreachable", 3)], None);
    check(
        Fault::CutLinks,
        &[(2, 3)],
        &[("follower-behind", 3)],
        Some("[Link] of node 3"),
    );
    check(Fault::Reorder, &[], &[], None);
}

#[test]
fn a_sick_node_need_not_know_what_is_wrong() {
    assert!(names(&situation(3, Fault::Cut, &[(3, 1), (3, 2)]), &verdict(3, &[])).is_empty());
}

#[test]
fn only_a_majority_that_is_connected_through_one_node_is_exempt() {
    let check = |nodes, cut: &[_], killed, expected| {
        let is_exempt = situation(nodes, Fault::CutLinks, cut).leaves_only_a_star(killed);
        assert_eq!(is_exempt, expected, "{cut:?} without {killed}");
    };
    check(3, &[(3, 1)], 1, false);
    // No majority is left, so the claim to survive was false.
    check(3, &[(3, 1)], 2, false);
    check(5, &[(3, 1), (3, 2)], 5, false);
    check(5, &[(3, 1), (3, 2), (4, 1)], 5, true);
}
