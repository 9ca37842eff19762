//! Findings of a survey: what is wrong, and the command that resolves it.

use rivven_cluster_runtime::{HealthState, ProblemKind, founding::Starts};
use rivven_transport_rpc::LinkFault;
use rivven_types::NodeId;

use super::{
    HealthFinding,
    group::Group,
    report::NodeReport,
    room,
    survey::{NoReport, Survey},
};

mod certificates;
mod network;
mod partitions;
mod quorum;
mod recovery;
mod releases;
mod replication;
mod reported;
mod restart;
mod services;
pub(crate) mod settings;
mod speed;

pub(crate) use self::certificates::finding as certificate_finding;
pub(super) use self::recovery::put_first as put_recovery_first;

/// All findings, causes and effects alike; within a state the most important first. Takes the nodes that they impair
/// out of the counts of `group`.
pub(super) fn of(survey: &Survey, group: Option<&mut Group>, now_s: u64) -> Vec<HealthFinding> {
    let cut_off = recovery::abandoned(survey).or_else(|| recovery::gives_way(survey));
    let cut_off = cut_off
        .or_else(|| removed(survey))
        .or_else(|| rolled_back(survey));
    if let Some(cut_off) = cut_off.or_else(|| expired(survey, now_s)) {
        return vec![cut_off];
    }
    let Some(group) = group else {
        let mut causes = [reported::of(survey), certificates::of(survey, now_s)].concat();
        // A node whose log was emptied knows no members, although the cluster is founded.
        let is_refill = |cause: &&mut HealthFinding| cause.kind() == Some(ProblemKind::LogRefilling);
        match causes.iter_mut().find(is_refill) {
            Some(refill) => refill.state = HealthState::Unhealthy,
            None => causes.insert(0, not_founded(survey)),
        }
        return causes;
    };
    let mut causes = stopping(survey);
    causes.extend(silent(survey, group));
    causes.extend(reported::of(survey));
    room::add(survey, &mut causes);
    causes.extend(emptied(survey, group));
    recovery::name_returned(survey, &mut causes);
    causes.extend(certificates::of(survey, now_s));
    causes.extend(network::of(survey, group));
    speed::add_causes(survey, group, &mut causes);
    causes.extend(replication::of(survey, group));
    restart::advise_waiting(survey, &mut causes);
    // A leader that is too far from its quorum refuses writes, and so does any if most voters are that far.
    let holds_leader = |cause: &&mut HealthFinding| {
        let leads = group.leader.is_some_and(|leader| cause.nodes.contains(&leader));
        cause.kind() == Some(ProblemKind::LinkTooSlow) && (leads || cause.nodes.len() >= group.needed)
    };
    for cause in causes.iter_mut().filter(holds_leader) {
        cause.state = HealthState::Unhealthy;
    }
    group.impaired.extend(speed::impaired(survey, group));
    group.discount(survey, &causes);
    if let Some(closing) = closing(survey, group) {
        return vec![closing];
    }
    let mut findings: Vec<HealthFinding> = quorum::of(survey, group, &causes).into_iter().collect();
    findings.extend(causes);
    findings.extend(partitions::of(survey, group));
    findings.extend(services::of(survey, group));
    findings.extend(drained(survey));
    findings.extend(releases::of(survey));
    findings.extend(settings::of(survey));
    speed::add_outcomes(survey, group, &mut findings);
    findings
}

/// Finding if the asked node was removed: it cannot judge the cluster then.
fn removed(survey: &Survey) -> Option<HealthFinding> {
    let node = survey.asked;
    let kind = ProblemKind::MemberRemoved;
    let mut problems = survey.report(node)?.problems.iter();
    problems.any(|problem| problem.kind() == Some(kind)).then(|| {
        let finding = survey
            .finding(kind, &[node])
            .title(format!("node {node} was removed from the cluster and still runs"))
            .message(
                "The other members refuse this node, so it cannot judge the cluster: ask another one. Stop its process, \
                 or readmit its id and start it with an empty data directory. Keep the former one, which may hold records.",
            );
        HealthFinding { state: HealthState::Unhealthy, ..finding }
    })
}

/// Finding if the asked node runs on an old copy and reaches no other node: its view of the cluster is outdated.
fn rolled_back(survey: &Survey) -> Option<HealthFinding> {
    let node = survey.asked;
    let kind = ProblemKind::Superseded;
    let problems = &survey.report(node)?.problems;
    let problem = problems.iter().find(|problem| problem.kind() == Some(kind))?;
    if survey.reports().count() > 1 {
        return None;
    }
    let finding = survey
        .finding(kind, &[node])
        .title(format!("node {node} runs on an old copy of its data directory"))
        .message(format!(
            "{}. This node cannot judge the cluster: ask another one.",
            problem.message
        ));
    Some(HealthFinding {
        state: HealthState::Unhealthy,
        ..finding
    })
}

/// Finding if all others refuse the asked node because its certificate has expired: it cannot judge the cluster then.
fn expired(survey: &Survey, now_s: u64) -> Option<HealthFinding> {
    let node = survey.asked;
    let until_s = survey.report(node)?.certificate.until_s;
    let mut others = survey.answers.keys().filter(|other| **other != node).peekable();
    if until_s == 0
        || until_s > now_s
        || others.peek().is_none()
        || others.any(|other| survey.answers(*other))
    {
        return None;
    }
    let finding = survey
        .finding(ProblemKind::CertificateExpired, &[node])
        .title(format!("the certificate of node {node} has expired, so the others refuse it"))
        .message(
            "This node cannot judge the cluster: ask another one. Issue a new certificate, and replace `node.pem` with it; \
             the node reads it without a restart.",
        );
    Some(HealthFinding {
        state: HealthState::Unhealthy,
        ..finding
    })
}

/// Finding if the asked node stops and reaches no quorum: it may have closed the connections itself.
fn closing(survey: &Survey, group: &Group) -> Option<HealthFinding> {
    let node = survey.asked;
    if group.has_quorum() || !survey.report(node)?.is_stopping() {
        return None;
    }
    let silent = group.voters.iter().find(|voter| !survey.answers(**voter))?;
    let other = group.live.iter().find(|voter| **voter != node).unwrap_or(silent);
    let finding = HealthFinding::of(ProblemKind::MemberStopping, &[node])
        .title(format!("node {node} is stopping and reaches no quorum"))
        .message("This node closes its connections, so it cannot judge the cluster: ask another one.")
        .command("rivven-node status")
        .run_on(survey.machine(*other));
    Some(HealthFinding {
        state: HealthState::Unhealthy,
        ..finding
    })
}

fn not_founded(survey: &Survey) -> HealthFinding {
    let report = survey.report(survey.asked);
    let mut problems = report.into_iter().flat_map(|report| &report.problems);
    // The finding of that problem has the whole explanation.
    let waits = if problems.any(|problem| problem.kind() == Some(ProblemKind::FoundingOff)) {
        "no operator has asked for a new cluster".to_owned()
    } else {
        let waits = report.and_then(|report| report.waits.clone());
        waits.unwrap_or_else(|| "the founders have not met yet".to_owned())
    };
    let nodes: Vec<NodeId> = survey.answers.keys().copied().collect();
    let finding = survey.finding(ProblemKind::NotFounded, &nodes).message(&waits);
    match survey.unanswered.first() {
        Some((addr, _)) => finding
            .title(format!("the cluster is not founded: no node answers at {addr}"))
            .message(format!(
                "{waits}. If a node runs at {addr}, a firewall blocks UDP to this port, or the way back."
            ))
            .remedy_of(ProblemKind::MemberUnreachable, survey.asked)
            .run_on(addr.clone())
            .actions([]),
        None => finding,
    }
}

/// Findings about nodes that are shutting down, as in a rolling restart.
fn stopping(survey: &Survey) -> Vec<HealthFinding> {
    let stopping = survey.reports().filter(|(_, report)| report.is_stopping());
    let findings = stopping.map(|(node, _)| {
        survey
            .finding(ProblemKind::MemberStopping, &[node])
            .title(format!("node {node} is stopping"))
            .message("It hands over what it leads. Start it again when its machine is ready.")
    });
    findings.collect()
}

/// Findings about members that run with an empty data directory, and that the leader has not refused yet.
fn emptied(survey: &Survey, group: &Group) -> Vec<HealthFinding> {
    let kind = ProblemKind::InstanceDiffers;
    let emptied = survey.reports().filter(|(node, report)| {
        // Its other problems, such as peers that still have a connection to its predecessor, do not name the cause.
        let refusals = [kind, ProblemKind::InstanceFenced, ProblemKind::MemberRemoved].map(Some);
        let is_refused = report
            .problems
            .iter()
            .any(|problem| refusals.contains(&problem.kind()));
        let is_uninformed = report.founding.is_none() && !is_refused && !report.is_stopping();
        is_uninformed && group.contains(*node) && survey.other_directories.contains(node)
    });
    let findings = emptied.map(|(node, report)| {
        let finding = survey.finding(kind, &[node]);
        let message = format!(
            "{} has neither its vote nor its log. Remedy: {}.",
            report.data_dir, finding.remedy
        );
        finding
            .title(format!("node {node}: {}", kind.title()))
            .message(message)
    });
    findings.collect()
}

/// Information about drained nodes.
fn drained(survey: &Survey) -> Vec<HealthFinding> {
    let drained = survey
        .drained
        .iter()
        .filter(|node| survey.is_drained(**node) && survey.takes_part(**node));
    let findings = drained.map(|&node| {
        HealthFinding::of(ProblemKind::NodeDrained, &[node])
            .title(format!("node {node} is drained"))
            .message(
                "It keeps its vote and its replicas, and takes no leaders until it restarts or is resumed. Drains of \
                 other nodes count it as stopped.",
            )
            .command(format!("rivven-node node resume {node}"))
    });
    findings.collect()
}

/// Findings about members that answer nobody.
fn silent(survey: &Survey, group: &Group) -> Vec<HealthFinding> {
    let silent = survey
        .answers
        .iter()
        .filter_map(|(node, answer)| match &answer.report {
            Err(NoReport::Silent(cause)) => Some((*node, cause)),
            Ok(_) | Err(NoReport::Removed(_) | NoReport::CutOff(_)) => None,
        });
    let findings = silent.map(|(node, cause)| {
        let fault = survey.link_fault(survey.asked, node);
        if fault == Some(LinkFault::PeerRolledBack) {
            return survey
                .finding(ProblemKind::Superseded, &[node])
                .title(format!("node {node} runs on an old copy of its data directory"))
                .message(format!("{cause}. It has forgotten votes and writes: {}.", Starts::remedy(node)));
        }
        let finding = survey.finding(ProblemKind::MemberUnreachable, &[node]);
        // A node that joins is no member either, but holds no partitions. Only a leader knows the members for sure.
        if group.leader.is_some() && !group.contains(node) && group.partitions.nodes.contains_key(&node) {
            return finding
                .title(format!("node {node} was removed"))
                .message("It is no longer a member. Other nodes take over its partitions.")
                .command("rivven-node status --watch")
                .actions([]);
        }
        if let Some(finding) = recovery::stopped(survey, group, node) {
            return finding;
        }
        if let Some(stop) = survey.farewells.get(&node) {
            let finding = reported::with_cause_of_stop(finding, node, stop.keeps_entries);
            return finding.title(format!("node {node} has stopped by itself")).message(format!("Its error was: {}.", stop.reason));
        }
        if fault == Some(LinkFault::CertificateExpired) {
            return finding
                .title(format!("node {node} has an expired certificate"))
                .message(format!("{cause}. Issue a new certificate, and replace `node.pem` of the node with it."))
                .remedy_of(ProblemKind::CertificateExpired, node);
        }
        if fault == Some(LinkFault::OtherAuthority) {
            return finding
                .title(format!("node {node} runs with a certificate of another authority"))
                .message(format!(
                    "{cause}. Give it the `ca.pem` of this cluster and a certificate from that authority, and restart it."
                ))
                .remedy_of(ProblemKind::CertificateExpired, node);
        }
        if let Some(finding) = network::small_packets(survey, node, cause) {
            return finding;
        }
        let left = |(_, report): (NodeId, &NodeReport)| report.gossip.get(&node).is_some_and(|state| state == "left");
        let (state, advice) = if survey.reports().any(left) {
            ("is stopped", "If nobody stopped it, the end of its log has the cause, such as a failed disk. Start the node")
        } else {
            ("does not answer", "Start the node, or repair the network. If its process hangs, end it first")
        };
        finding.title(format!("node {node} {state}")).message(format!(
            "{cause}. {advice}. If its machine is lost for good: `rivven-node member remove {node}`."
        ))
    });
    findings.collect()
}
