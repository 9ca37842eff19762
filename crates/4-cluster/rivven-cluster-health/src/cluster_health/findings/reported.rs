//! Findings from the problems that nodes report about themselves.

use rivven_cluster_runtime::{
    Action, ActionKind, BackupNote, HealthState, Problem, ProblemKind, actions_of, catalogue::kind_of,
};
use rivven_types::NodeId;

use crate::{
    cluster_health::{HealthFinding, report::NodeReport, survey::Survey},
    node_health::shell_quoted,
};

/// Problems that the survey finds by itself, from the views of all nodes.
const SURVEYED: [ProblemKind; 4] = [
    ProblemKind::CertificateExpired,
    ProblemKind::GossipBlocked,
    ProblemKind::MemberUnreachable,
    ProblemKind::NoQuorum,
];

/// Command that shows all that a node knows of its problems.
const SHOW_NODE: &str = "rivven-node status --node";

pub(super) fn of(survey: &Survey) -> Vec<HealthFinding> {
    // A node that stops reports the end of its parts as problems.
    let mut reports: Vec<_> = survey
        .reports()
        .filter(|(_, report)| !report.is_stopping())
        .collect();
    // Of the nodes with a mutual problem, one that has left Raft is the cause.
    reports.sort_by_key(|(node, _)| survey.takes_part(*node));
    let running = reports.len();
    let mut findings: Vec<HealthFinding> = Vec::new();
    for (node, report) in reports {
        for problem in &report.problems {
            if problem.kind().is_some_and(|kind| SURVEYED.contains(&kind)) {
                continue;
            }
            let is_mutual = survey
                .relations(&problem.code)
                .is_some_and(|relations| relations.is_mutual);
            let same = findings.iter_mut().find(|found| found.code == problem.code);
            match same.filter(|_| is_mutual) {
                Some(same) if same.nodes.contains(&node) => {}
                Some(same) => {
                    same.nodes.push(node);
                    same.actions.extend(finding(survey, node, problem).actions);
                }
                None => findings.push(finding(survey, node, problem)),
            }
        }
    }
    let unready = findings
        .iter_mut()
        .filter(|found| found.kind() == Some(ProblemKind::NodeNotReady));
    let unready = Vec::from_iter(unready);
    // A load balancer then has no node to send requests to.
    if unready.len() == running {
        unready
            .into_iter()
            .for_each(|found| found.state = HealthState::Unhealthy);
    }
    findings
}

fn finding(survey: &Survey, node: NodeId, problem: &Problem) -> HealthFinding {
    let show_node = |finding: HealthFinding| finding.command(SHOW_NODE).run_on(survey.machine(node));
    let of_service = survey.report(node).and_then(|report| details_of(report, problem));
    let causes = survey.report(node).map(|report| &report.causes);
    let finding = match problem.kind() {
        // A node that goes on may be the intact one, and must not be replaced.
        Some(kind @ ProblemKind::ReplicasDiffer) if survey.takes_part(node) => {
            let finding = show_node(survey.finding(kind, &[node]));
            finding.title("another replica differs from it").actions([])
        }
        Some(kind @ ProblemKind::RaftStopped) => {
            let finding = survey.finding(kind, &[node]);
            with_cause_of_stop(finding, node, causes.is_some_and(|causes| causes.keeps_entries))
        }
        Some(kind @ ProblemKind::BackupFailed)
            if causes.is_some_and(|causes| causes.is_backup_dir_missing) =>
        {
            let finding = survey.finding(kind, &[node]);
            match remedy_for_missing_backup_dir(survey, node) {
                Some(command) => HealthFinding { command, ..finding },
                None => finding,
            }
        }
        Some(kind) => survey.finding(kind, &[node]),
        None if of_service.is_some() => HealthFinding {
            nodes: vec![node],
            ..of_service.cloned().unwrap_or_default()
        },
        None if let Some(kind) = kind_of(&problem.code, &survey.service_kinds) => {
            survey.finding(kind, &[node])
        }
        // An error, or a problem of a later release.
        None => {
            let title = problem.cause().to_owned();
            let mut finding = HealthFinding::new(&problem.code, HealthState::Degraded, &[node], title);
            finding.remedy = problem.remedy.clone().unwrap_or_default();
            show_node(finding).actions_on(node, actions_of(&problem.code))
        }
    };
    let finding = match of_service {
        Some(details) => with_advice_of_service(survey, finding, node, details),
        None => finding,
    };
    let title = format!("node {node}: {}", finding.title);
    finding.title(title).message(&problem.message)
}

/// Finding of a service from which `problem` was made.
///
/// A node may report a code several times, and a service may have changed its message since the problem was taken. So
/// a finding with another message counts too, unless that is the message of another problem.
fn details_of<'a>(report: &'a NodeReport, problem: &Problem) -> Option<&'a HealthFinding> {
    let mut same_code = report
        .service_findings
        .iter()
        .filter(|found| found.code == problem.code);
    let is_reported = |message: &String| report.problems.iter().any(|other| other.message == *message);
    let same_message = same_code.clone().find(|found| found.message == problem.message);
    same_message.or_else(|| same_code.rfind(|found| !is_reported(&found.message)))
}

/// Takes the command and the actions that a service has set. Only the service knows their arguments.
fn with_advice_of_service(
    survey: &Survey,
    mut finding: HealthFinding,
    node: NodeId,
    details: &HealthFinding,
) -> HealthFinding {
    if !details.command.is_empty() {
        finding = finding.command(&details.command);
        finding.run_on = details.run_on.as_ref().map(|_| survey.machine(node));
    }
    if !details.actions.is_empty() {
        finding = finding.actions_on(node, details.actions.clone());
    }
    finding
}

/// Adds the recovery to a finding about a node that has stopped to keep entries which its leader lacks.
pub(super) fn with_cause_of_stop(
    mut finding: HealthFinding,
    node: NodeId,
    keeps_entries: bool,
) -> HealthFinding {
    if keeps_entries {
        let recover = Action::new(ActionKind::Recover).on(node);
        finding.actions.push(recover.as_last_resort());
    }
    finding
}

/// Command that creates the backup directory of `node`, for the owner of its data.
///
/// If the node has written there before, the command lists the mounted volumes instead. A new directory below an empty
/// mount point would end the finding, and put the backups on the wrong disk.
fn remedy_for_missing_backup_dir(survey: &Survey, node: NodeId) -> Option<String> {
    // A backup from before the promise may be in another directory.
    let has_written = |note: &BackupNote| note.node == Some(node) && note.taken_s >= Some(note.since_s);
    if survey.backups.notes().iter().any(has_written) {
        return Some("df -h".to_owned());
    }
    let report = survey.report(node)?;
    let dir = shell_quoted(report.paths.backup_dir.as_ref()?);
    let data_dir = shell_quoted(&report.data_dir);
    Some(format!("mkdir -p {dir} && chown --reference={data_dir} {dir}"))
}
