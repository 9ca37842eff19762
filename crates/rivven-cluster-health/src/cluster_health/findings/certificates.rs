//! Findings about certificates that expire.

use rivven_cluster_runtime::{HealthState, ProblemKind};
use rivven_types::NodeId;

use crate::cluster_health::{HealthFinding, finding::counted, report::CertificateReport, survey::Survey};

/// Time before its end at which an operator must care about a certificate.
const NOTICE_S: u64 = 14 * DAY_S;

const DAY_S: u64 = 24 * 3_600;

pub(super) fn of(survey: &Survey, now_s: u64) -> Vec<HealthFinding> {
    let has_issuer = survey.reports().any(|(_, report)| report.certificate.issues);
    let reports = survey.reports();
    let findings = reports.filter_map(|(node, report)| finding(node, report.certificate, now_s, has_issuer));
    findings.collect()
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
    // Issuers renew certificates after two thirds of their lifetime.
    let is_late = left_s < until_s.saturating_sub(from_s) / 4;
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

/// Time in days, hours or minutes.
pub(crate) fn remaining(seconds: u64) -> String {
    let (count, unit) = match seconds {
        0..3_600 => (seconds / 60, "minute"),
        3_600..172_800 => (seconds / 3_600, "hour"),
        _ => (seconds / DAY_S, "day"),
    };
    counted(count, unit)
}
