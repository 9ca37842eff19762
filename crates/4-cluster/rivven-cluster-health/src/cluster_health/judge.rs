//! Judges the health of a cluster. A pure function of the answers and the time.

use rivven_cluster_runtime::{HealthState, Problem, ProblemKind};
use rivven_types::NodeId;

use super::{
    ClusterHealth, FailureLimit, FailureTolerance, HealthFinding, NodeHealth, PartitionHealth, actions,
    built_in,
    finding::{counted, fold},
    findings,
    group::Group,
    report::NodeReport,
    survey::{Answer, NoReport, Survey},
};

/// Health of the cluster at `now_s`, in seconds since 1970-01-01 UTC.
pub(super) fn judge(survey: &Survey, now_s: u64) -> ClusterHealth {
    let mut group = Group::of(survey);
    let mut findings = findings::of(survey, group.as_mut(), now_s);
    actions::complete(survey, &mut findings);
    let is_founded = findings
        .iter()
        .all(|found| found.kind() != Some(ProblemKind::NotFounded));
    let mut findings = fold(survey, findings);
    // Findings of the same state keep their order.
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.state));
    findings::put_recovery_first(&mut findings);
    let partitions = group.as_ref().map(|group| PartitionHealth {
        total: group.partitions.total,
        leaderless: group.partitions.leaderless,
        under_replicated: group.partitions.under_replicated,
    });
    let partitions = partitions.unwrap_or_default();
    let leader = group.as_ref().and_then(|group| group.leader);
    let tolerance = group.as_ref().map(tolerance).unwrap_or_default();
    let facts = match group {
        Some(_) => facts(leader, &tolerance, &partitions),
        None if is_founded => "this node is not a member".to_owned(),
        None => "not founded".to_owned(),
    };
    let state = findings.first().map_or(HealthState::Healthy, |first| first.state);
    ClusterHealth {
        summary: summary(state, &facts, findings.first()),
        state,
        facts,
        cluster_id: survey.cluster_id.clone(),
        at_s: now_s,
        asked: survey.asked,
        leader,
        tolerance,
        partitions,
        findings,
        copies: survey
            .progress
            .iter()
            .filter(|row| row.replicas_left > 0)
            .cloned()
            .collect(),
        nodes: rows(survey, group.as_ref()),
        topics: built_in::topics(survey),
        groups: built_in::groups(survey),
        backups: survey.backups.notes().to_vec(),
    }
}

fn summary(state: HealthState, facts: &str, first: Option<&HealthFinding>) -> String {
    let Some(first) = first.filter(|_| state > HealthState::Healthy) else {
        return format!("{state} · {facts}");
    };
    let HealthFinding { title, command, .. } = first;
    match &first.run_on {
        Some(machine) => format!("{state} · {title} · on {machine}: {command}"),
        None => format!("{state} · {title} · {command}"),
    }
}

fn facts(leader: Option<NodeId>, tolerance: &FailureTolerance, partitions: &PartitionHealth) -> String {
    let leader = leader.map_or_else(
        || "no leader".to_owned(),
        |leader| format!("leader node {leader}"),
    );
    let survives = match tolerance.failures {
        None => "no quorum".to_owned(),
        Some(0) => format!("survives 0 more failures ({})", tolerance.reason),
        Some(failures) => format!("survives {}", counted(failures, "more failure")),
    };
    let leaderless = counted(partitions.leaderless, "partition");
    format!("{leader} · {survives} · {leaderless} without leader")
}

/// Failures that the cluster survives. Never too many: the summary of the partitions does not say which of them an
/// impaired node holds, so it counts as a replica of the weakest.
fn tolerance(group: &Group) -> FailureTolerance {
    let fit = group.live.difference(&group.impaired).count();
    let quorum = group
        .has_quorum()
        .then(|| fit.saturating_sub(group.needed) as u64);
    let voters = counted(group.voters.len() as u64, "voter");
    let of_quorum = format!("{fit} of {voters}, {} must agree", group.needed);
    let has = |name: String, in_sync: u64| {
        let has = format!("{name} has {} in sync", counted(in_sync, "replica"));
        match group.impaired_holders.min(in_sync) {
            0 => has,
            sick => format!("{has}, of which sick nodes may hold {sick}"),
        }
    };
    let of_data = group.partitions.weakest.as_ref().map(|weakest| {
        let complete = weakest.complete.saturating_sub(group.impaired_holders);
        let reason = match weakest.wanted {
            1 => format!("topic {} has 1 replica", weakest.topic),
            _ => has(weakest.name(), weakest.complete),
        };
        (complete.saturating_sub(1), reason)
    });
    let of_writes = group.partitions.tightest.as_ref().map(|tightest| {
        let in_sync = tightest.in_sync;
        let minimum = tightest.minimum;
        let reason = format!("{}, and needs {minimum}", has(tightest.name(), in_sync));
        (in_sync.saturating_sub(group.impaired_holders + minimum), reason)
    });
    let [data, writes] = [&of_data, &of_writes].map(|limit| limit.as_ref().map(|(failures, _)| *failures));
    let of_partitions = of_data
        .into_iter()
        .chain(of_writes)
        .min_by_key(|(failures, _)| *failures);
    let (failures, limited_by, reason) = match (quorum, of_partitions) {
        (Some(quorum), Some((failures, reason))) if failures < quorum => {
            (Some(failures), FailureLimit::Data, reason)
        }
        _ => (quorum, FailureLimit::Quorum, of_quorum),
    };
    FailureTolerance {
        failures,
        quorum,
        data,
        writes,
        limited_by,
        reason,
    }
}

/// Rows of all nodes, then of the addresses at which a founder is missing.
fn rows(survey: &Survey, group: Option<&Group>) -> Vec<NodeHealth> {
    let answers = survey.answers.iter();
    let mut rows: Vec<NodeHealth> = answers
        .map(|(node, answer)| row(survey, group, *node, answer))
        .collect();
    if group.is_none() {
        rows.extend(survey.unanswered.iter().map(|(addr, cause)| NodeHealth {
            address: Some(addr.clone()),
            cause: Some(cause.clone()),
            ..NodeHealth::default()
        }));
    }
    rows
}

fn row(survey: &Survey, group: Option<&Group>, node: NodeId, answer: &Answer) -> NodeHealth {
    let standing = |group: &Group| match (group.leader == Some(node), group.voters.contains(&node)) {
        (true, _) => "leader".to_owned(),
        (false, true) => "voter".to_owned(),
        (false, false) => "learner".to_owned(),
    };
    let share = group.and_then(|group| group.partitions.nodes.get(&node)).copied();
    let share = share.unwrap_or_default();
    let known = NodeHealth {
        node_id: Some(node),
        address: answer.address.clone(),
        answers: answer.is_alive() && !survey.is_cut_off(node),
        cause: answer.report.as_ref().err().map(NoReport::to_string),
        role: group.filter(|group| group.contains(node)).map(standing),
        is_drained: survey.is_drained(node),
        gossip: gossip(survey, node),
        round_trip_us: answer
            .round_trip
            .map(|elapsed| u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)),
        partitions_led: share.led,
        partitions_held: share.held,
        ..NodeHealth::default()
    };
    match &answer.report {
        Ok(report) => with_report(known, report, group),
        Err(_) => known,
    }
}

/// Adds the report of the node itself to its row.
fn with_report(row: NodeHealth, report: &NodeReport, group: Option<&Group>) -> NodeHealth {
    let raft = report.raft.as_ref();
    let lag = group
        .zip(report.member())
        .map(|(group, raft)| group.committed.saturating_sub(raft.applied));
    // A node whose log was emptied takes itself for a learner.
    let is_refill = |problem: &Problem| problem.kind() == Some(ProblemKind::LogRefilling);
    let known_role = row
        .role
        .filter(|_| report.member().is_none() && report.problems.iter().any(is_refill));
    NodeHealth {
        address: row.address.or_else(|| report.address.clone()),
        role: known_role.or_else(|| raft.map(|raft| raft.role.clone())),
        lag,
        version: Some(report.version.clone()),
        feature_levels: report.features.clone(),
        certificate_expires_s: Some(report.certificate.until_s),
        backup_taken_s: report.backup_s,
        problems: report.problems.clone(),
        states: report.built_in.states.clone(),
        store: report.built_in.store.clone(),
        services: report.services.clone(),
        ..row
    }
}

/// State of `node` according to the gossip of the asked node, or else of another one.
fn gossip(survey: &Survey, node: NodeId) -> Option<String> {
    let asked = survey.reports().filter(|(reporter, _)| *reporter == survey.asked);
    let others = survey
        .reports()
        .filter(|(reporter, _)| ![survey.asked, node].contains(reporter));
    let mut reports = asked.chain(others);
    reports.find_map(|(_, report)| report.gossip.get(&node).cloned())
}
