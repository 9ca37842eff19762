//! Findings about releases and feature levels.

use std::collections::BTreeMap;

use rivven_cluster_runtime::ProblemKind;
use rivven_types::{NodeId, internal::ShellCommand};

use crate::cluster_health::{
    HealthFinding,
    finding::nodes,
    report::NodeReport,
    survey::{NoReport, Survey},
};

/// Age of a node from which on a feature level stays as it is without an operator.
const SETTLED_S: u64 = 60;

pub(super) fn of(survey: &Survey) -> Option<HealthFinding> {
    mixed(survey).or_else(|| newer_level(survey))
}

/// Information that the nodes run different releases, as during an upgrade.
fn mixed(survey: &Survey) -> Option<HealthFinding> {
    let mut releases: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
    for (node, answer) in &survey.answers {
        let release = match &answer.report {
            Ok(report) if report.member().is_some() => release(report),
            Ok(_) | Err(NoReport::Removed(_) | NoReport::Silent(_) | NoReport::CutOff(_)) => continue,
        };
        releases.entry(release).or_default().push(*node);
    }
    if releases.len() < 2 {
        return None;
    }
    let run = releases.iter();
    let run: Vec<String> = run
        .map(|(release, concerned)| format!("{}: {release}", nodes(concerned)))
        .collect();
    let mut all: Vec<NodeId> = releases.values().flatten().copied().collect();
    all.sort_unstable();
    Some(
        HealthFinding::of(ProblemKind::MixedReleases, &all).message(format!(
            "{}. That is normal during an upgrade: continue it with the next node.",
            run.join("; ")
        )),
    )
}

/// Version of the program and the feature levels that it supports.
fn release(report: &NodeReport) -> String {
    let levels = report.features.iter();
    let levels: Vec<String> = levels.map(|(name, level)| format!(", {name} {level}")).collect();
    format!("{}{}", report.version, levels.concat())
}

/// Information that all nodes support a higher feature level than the finalised one.
fn newer_level(survey: &Survey) -> Option<HealthFinding> {
    if survey.answers.values().any(|answer| answer.report.is_err()) {
        return None;
    }
    let (_, own) = survey.reports().find(|(node, _)| *node == survey.asked)?;
    // A new cluster finalises the newest level by itself.
    if own.age_s < SETTLED_S || own.stalls.apply.is_some() {
        return None;
    }
    let newer = own.features.iter().find(|(name, _)| {
        let common = survey.reports().map(|(_, report)| report.features.get(*name));
        common.min().flatten() > own.finalized.get(*name)
    });
    let (name, _) = newer?;
    let common = survey
        .reports()
        .filter_map(|(_, report)| report.features.get(name))
        .min()?;
    let title = format!("all nodes support level {common} of feature {name}");
    Some(
        HealthFinding::of(ProblemKind::FeatureLevelAvailable, &[])
            .title(title)
            .message("Finalise it once you do not want to return to the earlier release.")
            .command(
                ShellCommand::new("rivven-node feature finalize")
                    .operand(name)
                    .operand(common)
                    .to_string(),
            ),
    )
}
