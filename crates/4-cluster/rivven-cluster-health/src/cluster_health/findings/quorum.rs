//! Findings about a cluster that has no leader.

use rivven_cluster_runtime::{Action, ActionKind, ProblemKind};
use rivven_types::NodeId;

use crate::cluster_health::{
    HealthFinding,
    finding::{command_of, nodes},
    group::Group,
    survey::Survey,
};

/// Advice for a quorum that is lost for good.
struct LastResort {
    sentence: String,
    action: Option<Action>,
}

/// Finding if nothing can be written. It takes its command from the first of `causes` that keeps a voter away.
pub(super) fn of(survey: &Survey, group: &Group, causes: &[HealthFinding]) -> Option<HealthFinding> {
    let mut finding = match (group.has_quorum(), group.leader) {
        (true, Some(_)) => return None,
        (true, None) => no_leader(survey, group),
        (false, _) => too_few(survey, group, causes),
    };
    let impairs = |cause: &&HealthFinding| {
        let node = cause.nodes.first().filter(|node| finding.nodes.contains(node));
        node.is_some() && cause.kind().is_some_and(|kind| kind.entry().impairs.voting())
    };
    let (sick, missing): (Vec<_>, Vec<_>) = causes
        .iter()
        .filter(impairs)
        .partition(|cause| cause.nodes.first().is_some_and(|node| group.live.contains(node)));
    if let Some(cause) = missing.first().or(sick.first())
        && finding.kind() == Some(ProblemKind::NoQuorum)
    {
        (finding.command, finding.run_on) = (cause.command.clone(), cause.run_on.clone());
        let of_causes = missing.iter().chain(&sick).flat_map(|cause| &cause.actions);
        // Only this finding knows which copy is the best one.
        finding
            .actions
            .extend(of_causes.filter(|action| !action.is_last_resort).cloned());
        // A cause that explains the finding puts its own title in front.
        let is_unnamed = |cause: &&&HealthFinding| {
            group.has_quorum()
                && !cause
                    .kind()
                    .is_some_and(|kind| kind.explains(ProblemKind::NoQuorum))
        };
        for cause in sick.first().into_iter().chain(missing.first()).filter(is_unnamed) {
            finding.title = format!("{}; {}", finding.title, cause.title);
        }
    }
    Some(finding)
}

fn too_few(survey: &Survey, group: &Group, causes: &[HealthFinding]) -> HealthFinding {
    let missing: Vec<NodeId> = group.voters.difference(&group.live).copied().collect();
    let verb = if missing.len() == 1 { "does" } else { "do" };
    let title = format!("no quorum: {} {verb} not take part", nodes(&missing));
    let is_alone = |voter: &NodeId| *voter == survey.asked || !survey.answers(*voter);
    let cut_off = if group.voters.iter().all(is_alone) && missing.len() > 1 {
        " The asked node reaches no other voter, so it may be the one that is cut off: ask another one too."
    } else {
        ""
    };
    let causes = survey.answers.iter().filter_map(|(node, answer)| {
        let cause = match &answer.report {
            Err(cause) => cause.to_string(),
            Ok(_) if missing.contains(node) => abstention(*node, causes)?.title().to_owned(),
            Ok(_) => return None,
        };
        Some(format!(" Node {node}: {cause}."))
    });
    let causes: String = causes.collect();
    let last_resort = last_resort(survey);
    let message = format!(
        "Nothing can be written: {} of {} voters take part, and {} must agree.{causes} Start more of them, or repair the \
         network between them.{cut_off} {}",
        group.live.len(),
        group.voters.len(),
        group.needed,
        last_resort.sentence,
    );
    survey
        .finding(ProblemKind::NoQuorum, &missing)
        .title(title)
        .message(message)
        .actions(last_resort.action)
}

/// Names the best copy that answers, and never an emptied or old one.
fn last_resort(survey: &Survey) -> LastResort {
    let mut problems = survey.reports().flat_map(|(_, report)| &report.problems);
    if problems.any(|problem| problem.kind() == Some(ProblemKind::OtherFounding)) {
        return LastResort {
            sentence: "Recover no node while two histories run.".to_owned(),
            action: None,
        };
    }
    let unfit = [ProblemKind::Superseded, ProblemKind::InstanceFenced].map(Some);
    let copies = survey.reports().filter_map(|(node, report)| {
        let is_fit = !report
            .problems
            .iter()
            .any(|problem| unfit.contains(&problem.kind()));
        let raft = report.member().filter(|_| is_fit)?;
        Some((
            (raft.committed, raft.last, node == survey.asked),
            node,
            &report.data_dir,
        ))
    });
    let Some((_, node, data_dir)) = copies.max() else {
        return LastResort {
            sentence: "No node that answers has a current copy of the data; if all disks are lost, restore a backup."
                .to_owned(),
            action: Some(Action::new(ActionKind::RestoreBackup).as_last_resort()),
        };
    };
    let recover = Action::new(ActionKind::Recover).on(node).at(data_dir);
    let plan = command_of(&recover);
    LastResort {
        sentence: format!(
            "Only if their disks are lost for good: stop node {node}, and see there what `{plan}` says."
        ),
        action: Some(recover.as_last_resort()),
    }
}

/// Problem that keeps a voter from voting, although it answers.
fn abstention(node: NodeId, causes: &[HealthFinding]) -> Option<ProblemKind> {
    let own = causes.iter().filter(|cause| cause.nodes.first() == Some(&node));
    own.filter_map(HealthFinding::kind)
        .find(|kind| kind.entry().impairs.voting())
}

/// Finding about a quorum without a leader: an election, or voters that elect none.
fn no_leader(survey: &Survey, group: &Group) -> HealthFinding {
    let lacks_quorum = |node: &NodeId| survey.report(*node)?.member()?.no_quorum.as_ref();
    let lacking: Vec<&String> = group.live.iter().filter_map(lacks_quorum).collect();
    // A sick minority has had no quorum for long, and does not hinder the election.
    let is_hindered = group.live.len().saturating_sub(lacking.len()) < group.needed;
    let Some(cause) = lacking.first().filter(|_| is_hindered) else {
        let voters: Vec<NodeId> = group.voters.iter().copied().collect();
        return survey
            .finding(ProblemKind::Election, &voters)
            .message("Writes wait until the voters have elected a leader, which takes a moment.");
    };
    let missing: Vec<NodeId> = group.voters.difference(&group.live).copied().collect();
    let needs_missing = !missing.is_empty() && group.live.difference(&group.impaired).count() < group.needed;
    let (concerned, advice) = if needs_missing {
        let advice = format!(
            "Too few of the voters that answer are healthy, so bring back {}",
            nodes(&missing)
        );
        (&group.voters, advice)
    } else {
        let advice = "Enough voters answer the asked node, so look for a blocked or slow connection between them, \
                      and for a slow disk";
        (&group.live, advice.to_owned())
    };
    let is_refilling = |node: &&NodeId| {
        let mut problems = survey
            .report(**node)
            .into_iter()
            .flat_map(|report| &report.problems);
        problems.any(|problem| problem.kind() == Some(ProblemKind::LogRefilling))
    };
    let are_most_damaged = group.voters.iter().filter(is_refilling).count() >= group.needed;
    let last_resort = are_most_damaged.then(|| last_resort(survey));
    let advice = match &last_resort {
        Some(LastResort { sentence, .. }) => {
            format!("Most voters have a damaged log, which counts as a lost disk. {sentence}")
        }
        None => format!("{advice}."),
    };
    survey
        .finding(
            ProblemKind::NoQuorum,
            &concerned.iter().copied().collect::<Vec<_>>(),
        )
        .title("no quorum: the voters elect no leader")
        .message(format!("Nothing can be written: {cause}. {advice}"))
        .actions(last_resort.and_then(|last_resort| last_resort.action))
}
