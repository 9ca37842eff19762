//! Asks each service on this node for its findings about the whole cluster. A service is a protocol that runs on the
//! nodes, and adds its own report to each node's status. To derive its findings, a service receives its own reports
//! from all members.

use rivven_cluster_runtime::{ServiceFinding, ServiceReport, ServiceSurvey};

use super::{group::Group, survey::Survey};
use crate::monitor::Monitor;

pub(super) async fn judge(monitor: &Monitor, survey: &Survey) -> Vec<ServiceFinding> {
    let Some(group) = Group::of(survey) else {
        return Vec::new();
    };
    monitor
        .context
        .services
        .judge(|name| survey_of(name, survey, &group))
        .await
}

fn survey_of(name: &str, survey: &Survey, group: &Group) -> ServiceSurvey {
    let mut of_service = ServiceSurvey::default();
    for (node, of_node) in survey.reports().filter(|(node, _)| group.contains(*node)) {
        let mut report = ServiceReport::default();
        report.built_in = of_node.built_in.clone();
        if let Some(table) = of_node.services.iter().find(|table| table.name == name) {
            report.columns.clone_from(&table.columns);
            report.rows.clone_from(&table.rows);
        }
        of_service.reports.insert(node, report);
    }
    let nodes = survey.answers.keys().copied();
    of_service.cut_off = nodes.filter(|node| survey.is_cut_off(*node)).collect();
    of_service
}
