//! Findings about settings in which the nodes differ.

use std::collections::BTreeMap;

use rivven_cluster_config::Agreement;
use rivven_cluster_runtime::{HealthState, ProblemKind};
use rivven_types::NodeId;

use crate::cluster_health::{HealthFinding, finding::nodes, survey::Survey};

/// Setting that has several values in the cluster.
pub(crate) struct Difference<'a> {
    pub(crate) name: &'a str,
    /// Sentence that names each value and its nodes.
    pub(crate) text: String,
    /// Nodes with the rarest value.
    pub(crate) fewest: Vec<NodeId>,
}

/// Compares the settings of nodes. A node of another release may lack some, and is not compared in those.
pub(crate) fn differences<'a>(
    settings: impl Iterator<Item = (NodeId, &'a BTreeMap<String, String>)>,
) -> Vec<Difference<'a>> {
    let mut values: BTreeMap<&str, BTreeMap<&str, Vec<NodeId>>> = BTreeMap::new();
    for (node, settings) in settings {
        for (name, value) in settings {
            let holders = values.entry(name).or_default().entry(value).or_default();
            holders.push(node);
        }
    }
    values.retain(|_, values| values.len() > 1);
    let differences = values.into_iter().map(|(name, values)| {
        let listed: Vec<String> = values
            .iter()
            .map(|(value, holders)| format!("{value} on {}", nodes(holders)))
            .collect();
        Difference {
            name,
            text: format!("`{name}` differs: {}", listed.join(", ")),
            fewest: values.into_values().min_by_key(Vec::len).unwrap_or_default(),
        }
    });
    differences.collect()
}

/// One finding for all differences. It is only a note unless a setting must agree.
pub(super) fn of(survey: &Survey) -> Option<HealthFinding> {
    let members = survey.reports().filter(|(_, report)| report.member().is_some());
    let differences = differences(members.map(|(node, report)| (node, &report.settings)));
    let is_required =
        |found: &&Difference<'_>| survey.agreements.get(found.name) == Some(&Agreement::Required);
    let required = differences.iter().find(is_required);
    let worst = required.or(differences.first())?;
    let texts: Vec<&str> = differences.iter().map(|found| found.text.as_str()).collect();
    let finding = survey
        .finding(ProblemKind::SettingsDiffer, &worst.fewest)
        .title(format!("the nodes differ in the setting `{}`", worst.name))
        .message(format!(
            "{}. Configure the same value on all nodes, and restart those that change.",
            texts.join("; ")
        ));
    let state = match required {
        Some(_) => HealthState::Degraded,
        None => HealthState::Healthy,
    };
    Some(HealthFinding { state, ..finding })
}
