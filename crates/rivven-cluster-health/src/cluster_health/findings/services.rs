//! Findings that the services have drawn from the reports of all members.

use crate::cluster_health::{HealthFinding, group::Group, survey::Survey};

pub(super) fn of(survey: &Survey, group: &Group) -> Vec<HealthFinding> {
    // Skip findings that need a leader while the cluster has none. Another finding already says that nothing is served.
    let findings = survey.of_services.iter();
    let findings = findings.filter(|finding| group.leader.is_some() || !finding.needs_leader);
    findings.map(HealthFinding::of_service).collect()
}
