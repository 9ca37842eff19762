//! Adds the findings of services to the health report. A service is a protocol that runs on the nodes, and it derives
//! its findings from the reports of all members.

use crate::cluster_health::{HealthFinding, group::Group, survey::Survey};

pub(super) fn of(survey: &Survey, group: &Group) -> Vec<HealthFinding> {
    // While the cluster has no Raft leader, skip the findings that the missing leader would explain. Another finding
    // already reports that the cluster cannot serve requests.
    let findings = survey.of_services.iter();
    let findings = findings.filter(|finding| group.leader.is_some() || !finding.needs_leader);
    findings
        .map(|found| HealthFinding::of_service(found, &found.nodes))
        .collect()
}
