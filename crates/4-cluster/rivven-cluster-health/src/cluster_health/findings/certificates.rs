//! Findings about certificates that expire.

use rivven_cluster_runtime::{HealthState, ProblemKind};
use rivven_types::NodeId;

use crate::cluster_health::{
    HealthFinding,
    credentials::{Credentials, NOTICE_S, is_late},
    finding::remaining,
    report::CertificateReport,
    survey::Survey,
};

pub(super) fn of(survey: &Survey, now_s: u64) -> Vec<HealthFinding> {
    let has_issuer = survey.reports().any(|(_, report)| report.certificate.issues);
    let reports = survey.reports();
    let findings = reports.filter_map(|(node, report)| finding(node, report.certificate, now_s, has_issuer));
    let authorities = survey
        .reports()
        .map(|(node, report)| (node, &report.authorities[..]));
    findings
        .chain(Credentials::new(authorities, &survey.users).findings(now_s))
        .collect()
}

/// Finding about a certificate that expires soon, or is late for its renewal.
pub(crate) fn finding(
    node: NodeId,
    certificate: CertificateReport,
    now_s: u64,
    has_issuer: bool,
) -> Option<HealthFinding> {
    let CertificateReport {
        from_s,
        until_s,
        renews,
        ..
    } = certificate;
    let left_s = until_s.saturating_sub(now_s);
    let is_renewed = renews && has_issuer;
    let is_late = is_late(from_s, until_s, now_s);
    if until_s == 0 || left_s > NOTICE_S || (is_renewed && !is_late) {
        return None;
    }
    let (kind, state, title) = match left_s {
        0 => (
            ProblemKind::CertificateExpired,
            HealthState::Degraded,
            format!("the certificate of node {node} has expired"),
        ),
        _ if is_late => (
            ProblemKind::CertificateExpiring,
            HealthState::Degraded,
            format!("the certificate of node {node} expires in {}", remaining(left_s)),
        ),
        // A certificate with a short life is probably replaced by another program in time.
        _ => (
            ProblemKind::CertificateExpiring,
            HealthState::Healthy,
            format!("the certificate of node {node} expires in {}", remaining(left_s)),
        ),
    };
    let cause = match (renews, has_issuer) {
        (true, true) => "No issuer has renewed it; the log of the node says why.",
        (true, false) => "No member issues certificates.",
        (false, _) => "The node does not renew it by itself (`tls.renewal: manual`).",
    };
    let message = format!(
        "{cause} Other nodes refuse an expired certificate. Issue a new one, and replace `node.pem` of the node with it; the \
         node reads it without a restart."
    );
    let finding = HealthFinding::of(kind, &[node]).title(title).message(message);
    Some(HealthFinding { state, ..finding })
}
