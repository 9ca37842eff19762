//! Findings about members that answer, but do not keep up with the log.

use rivven_cluster_runtime::{Action, ActionKind, ProblemKind};
use rivven_types::NodeId;

use crate::{
    cluster_health::{HealthFinding, finding::nodes, group::Group, report::NodeReport, survey::Survey},
    monitor::stalls::{Stall, StallReport},
};

/// Number of log entries from which on a follower counts as behind.
const MAX_LAG: u64 = 10_000;

pub(super) fn of(survey: &Survey, group: &Group) -> Vec<HealthFinding> {
    let is_stopping = |node: &NodeId| survey.report(*node).is_some_and(NodeReport::is_stopping);
    let members = group.voters.union(&group.learners).copied();
    let members: Vec<NodeId> = members
        .filter(|node| survey.answers(*node) && !is_stopping(node))
        .collect();
    let mut findings: Vec<HealthFinding> = members
        .iter()
        .filter_map(|node| behind(survey, group, *node))
        .collect();
    let Some(leader) = group.leader else {
        // Nobody makes progress now, but the last leader knows the members that stopped storing its entries.
        let seen = |node: NodeId| {
            survey
                .reports()
                .find_map(|(_, report)| report.stalls.members.get(&node).copied())
        };
        findings.extend(
            members
                .iter()
                .filter_map(|node| Some(no_progress(survey, *node, "stored", seen(*node)?))),
        );
        return findings;
    };
    let seen = survey
        .report(leader)
        .map(|report| report.stalls.clone())
        .unwrap_or_default();
    let followers = members.into_iter().filter(|node| *node != leader);
    let followers: Vec<NodeId> = followers.collect();
    findings.extend(leader_stalled(survey, leader, &seen, &followers));
    for node in followers {
        // If nothing is committed, it is unknown whether the followers or the leader are the cause.
        let unconfirmed = seen.members.get(&node).filter(|_| seen.commit.is_none());
        findings.extend(follower_stalled(survey, node, unconfirmed.copied()));
    }
    findings
}

fn leader_stalled(
    survey: &Survey,
    leader: NodeId,
    seen: &StallReport,
    followers: &[NodeId],
) -> Option<HealthFinding> {
    let Some(Stall { entries, seconds }) = seen.commit else {
        let Stall { entries, seconds } = seen.apply?;
        let restart = Action::new(ActionKind::Restart).on(leader);
        let finding = survey
            .finding(ProblemKind::LeaderStalled, &[leader])
            .actions([restart]);
        return Some(finding.title(format!("leader node {leader} applies nothing")).message(format!(
            "No write is answered: it has applied none of {entries} committed entries for {seconds} s. Its disk or its \
             state machine is blocked; if that lasts, restart the node."
        )));
    };
    let lacking = followers.iter().filter(|node| seen.members.contains_key(node));
    let lacking: Vec<NodeId> = lacking.copied().collect();
    let (title, cause) = match lacking.as_slice() {
        [] => (
            format!("leader node {leader} commits nothing"),
            "Repair its disk.",
        ),
        _ => (
            format!(
                "leader node {leader} commits nothing: no entry is stored by {}",
                nodes(&lacking)
            ),
            "Repair the disks of those nodes, or their links to the leader.",
        ),
    };
    let finding = survey.finding(ProblemKind::LeaderStalled, &[lacking, vec![leader]].concat());
    let message = format!("No write succeeds: {entries} entries have waited for {seconds} s. {cause}");
    Some(finding.title(title).message(message))
}

/// `unconfirmed` is the view of the leader, which also covers a follower that takes its entries for stored.
fn follower_stalled(survey: &Survey, node: NodeId, unconfirmed: Option<Stall>) -> Option<HealthFinding> {
    let report = survey.report(node);
    let (title, cause) = if !survey.takes_part(node) {
        let down = report?.member().and_then(|raft| raft.down.as_ref());
        let cause = down
            .or(report?.waits.as_ref())
            .map_or("its Raft does not run", String::as_str);
        ("takes no part in Raft", format!("The node answers, but {cause}."))
    } else if let Some(cause) = report.and_then(|report| report.member()?.no_quorum.as_ref()) {
        (
            "hears no leader",
            format!("It serves nothing: {cause}. Repair its link to the leader."),
        )
    } else if let Some(stall) = unconfirmed {
        return Some(no_progress(survey, node, "stored", stall));
    } else {
        return Some(no_progress(survey, node, "applied", report?.stalls.apply?));
    };
    let finding = survey.finding(ProblemKind::FollowerStalled, &[node]);
    Some(finding.title(format!("node {node} {title}")).message(cause))
}

fn no_progress(
    survey: &Survey,
    node: NodeId,
    verb: &str,
    Stall { entries, seconds }: Stall,
) -> HealthFinding {
    survey
        .finding(ProblemKind::FollowerStalled, &[node])
        .title(format!("node {node} makes no progress"))
        .message(format!(
            "It has {verb} none of {entries} waiting entries for {seconds} s. Wait if it has just started, or receives a \
             snapshot. Otherwise repair its disk, or its link to the leader."
        ))
}

fn behind(survey: &Survey, group: &Group, node: NodeId) -> Option<HealthFinding> {
    let lag = group
        .committed
        .saturating_sub(survey.report(node)?.member()?.applied);
    (lag > MAX_LAG).then(|| {
        survey
            .finding(ProblemKind::FollowerBehind, &[node])
            .title(format!("node {node} lacks {lag} log entries"))
            .message(
                "It catches up by itself, and cannot replace a failed voter until then. If the number does not fall, \
                 `rivven-node doctor` measures its disk and its network.",
            )
    })
}
