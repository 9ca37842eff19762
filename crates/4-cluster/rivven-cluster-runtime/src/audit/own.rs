//! Entries for what the cluster and its nodes change without a request of a client or operator.

use data_encoding::HEXLOWER;
use rivven_raft::{
    membership::MembershipEventKind,
    monitoring::{ObservedResult, OwnChange},
};
use rivven_transport::{identity::CertificateRecord, issuer::Issuance};
use rivven_types::codes;
use serde_json::json;

use super::{AuditEntry, AuditLog, AuditOutcome, actions};

/// Sender of the changes that the Raft leader decides on.
const CLUSTER: &str = "cluster";

impl AuditLog {
    /// Records a change that the cluster has made by itself, with its reason.
    #[doc(hidden)]
    pub fn record_own(&self, action: &'static str, object: impl Into<String>, reason: &str) {
        self.decided(action, object.into(), reason, AuditOutcome::Done);
    }

    /// Records the answer to a member that has asked this node for a certificate.
    #[doc(hidden)]
    pub fn issued(&self, issuance: Issuance<'_>) {
        let Issuance {
            holder, token, from, ..
        } = issuance;
        let (action, name) = match token {
            Some(token) => (actions::CERTIFICATE_ISSUE, format!("join-token/{token}")),
            None => (actions::CERTIFICATE_RENEW, holder.to_string()),
        };
        let mut entry = AuditEntry::requested(action, holder.to_string(), AuditOutcome::Done);
        entry.from = from.map(|address| address.to_string());
        entry.who = Some(name);
        match issuance.result {
            Ok(issued) => entry.parameters = Some(serial(issued)),
            Err(rejection) => {
                entry.outcome = AuditOutcome::refused(&rejection.code);
                // The id of a token that the cluster does not know names nobody.
                entry.who = entry.who.filter(|_| rejection.code != codes::JOIN_TOKEN_UNKNOWN);
            }
        }
        self.record(entry);
    }

    /// Records a certificate that a peer has presented, or this node, and that the cluster did not know.
    #[doc(hidden)]
    pub fn first_seen(&self, certificate: &CertificateRecord) {
        let holder = certificate.holder.to_string();
        let mut entry = AuditEntry::new(actions::CERTIFICATE_RECORD, holder, AuditOutcome::Done);
        entry.parameters = Some(serial(certificate));
        entry.reason = Some("it was presented for the first time".to_owned());
        self.record(entry);
    }

    /// Records that this node trusts other authorities than before. Contains the SHA-256 of their certificates.
    #[doc(hidden)]
    pub fn trusts(&self, authorities: &[[u8; 32]]) {
        let node = format!("node/{}", self.0.node);
        let mut entry = AuditEntry::new(actions::AUTHORITY_CHANGE, node, AuditOutcome::Done);
        let authorities: Vec<_> = authorities.iter().map(|hash| HEXLOWER.encode(hash)).collect();
        entry.parameters = Some(json!({ "authorities": authorities }).to_string());
        entry.reason = Some("its files name other authorities than before".to_owned());
        self.record(entry);
    }

    /// Records a change by the Raft leader, which is the only node that reports it.
    pub(super) fn changed_by_leader(&self, change: OwnChange<'_>, result: ObservedResult<'_>) {
        let outcome = AuditOutcome::from(result);
        match change {
            OwnChange::Member { node, change, reason } => {
                self.decided(member_action(change), node.to_string(), reason, outcome);
            }
            OwnChange::Finalize(feature, level) => {
                let reason = "every member supports the level";
                self.decided(
                    actions::FEATURE_FINALIZE,
                    format!("{feature} {level}"),
                    reason,
                    outcome,
                );
            }
            OwnChange::Join(request) => {
                let mut entry = AuditEntry::new(actions::MEMBER_JOIN, request.node.to_string(), outcome);
                entry.who = Some(format!("node/{}", request.node));
                let address = request.addr.to_string();
                let role = request.role.as_str();
                let zone = &request.zone;
                let instance = request.instance.to_string();
                let said = json!({ "address": address, "role": role, "zone": zone, "instance": instance });
                entry.parameters = Some(said.to_string());
                self.record(entry);
            }
            _ => {}
        }
    }

    fn decided(&self, action: &'static str, object: String, reason: &str, outcome: AuditOutcome) {
        let mut entry = AuditEntry::new(action, object, outcome);
        entry.who = Some(CLUSTER.to_owned());
        entry.reason = Some(reason.to_owned());
        self.record(entry);
    }
}

/// Parameters that identify a certificate, for example to revoke it.
fn serial(certificate: &CertificateRecord) -> String {
    json!({ "serial": certificate.serial }).to_string()
}

const fn member_action(change: &MembershipEventKind) -> &'static str {
    match change {
        MembershipEventKind::Added => actions::MEMBER_ADD,
        MembershipEventKind::Promoted => actions::MEMBER_PROMOTE,
        MembershipEventKind::Demoted => actions::MEMBER_DEMOTE,
        MembershipEventKind::Replaced(_) => actions::MEMBER_REPLACE,
        MembershipEventKind::Removed => actions::MEMBER_REMOVE,
        _ => actions::MEMBER_CHANGE,
    }
}
