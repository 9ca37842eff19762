//! Findings of a service that only some nodes run, or know.

use rivven_cluster_runtime::{
    FindingKind, HealthState, Impairs, ProblemKind, ServiceFinding, catalogue::Relations,
};

use super::healthy;
use crate::cluster_health::{ClusterHealth, HealthFinding, judge::judge, survey::Survey};

const STUCK: FindingKind = FindingKind {
    code: "outbox-stuck",
    state: HealthState::Unhealthy,
    title: "its outbox is stuck",
    remedy: "start the mail server",
    impairs: Impairs::Voting,
    explains: &[ProblemKind::AuditFailed],
    ..FindingKind::DEFAULT
};

/// Verdict when node 3 reports the finding and a problem that it explains.
fn judged(change: impl FnOnce(&mut Survey)) -> ClusterHealth {
    let mut survey = healthy();
    survey.report_problem(3, STUCK.code, "7 mails wait");
    survey.report_problem(3, "audit-failed", "no room");
    change(&mut survey);
    judge(&survey, super::NOW_S)
}

#[test]
fn a_node_without_the_service_judges_like_one_that_knows_it() {
    let knows = judged(|survey| survey.service_kinds = vec![STUCK]);
    let is_told = judged(|survey| {
        survey.change(3, |report| {
            let found = ServiceFinding::of(STUCK, "7 mails wait");
            report.service_findings = vec![HealthFinding::of_service(&found, &[3])];
            report.relations = vec![Relations::of(STUCK)];
        });
    });
    assert_eq!(is_told, knows);
    assert_eq!(knows.state, HealthState::Unhealthy);
    assert_eq!(knows.tolerance.failures, Some(0));
    assert_eq!(knows.findings.len(), 1);
    assert_eq!(knows.findings[0].effects[0].code, "audit-failed");
}

#[test]
fn findings_that_explain_each_other_are_both_shown() {
    let health = judged(|survey| {
        let follows_from = &[ProblemKind::AuditFailed];
        survey.service_kinds = vec![FindingKind {
            follows_from,
            ..STUCK
        }];
    });
    let codes: Vec<&str> = health.findings.iter().map(|found| found.code.as_str()).collect();
    assert_eq!(codes, ["outbox-stuck", "audit-failed"]);
}
