//! Entries for the commands that clients and operators propose over QUIC.

use rivven_cluster_metadata::{machine::OpResponse, op::Op};
use rivven_raft::{
    keys::{KeyRange, KvCommand, KvOp, KvQuery, KvResponse, KvStore},
    monitoring::{CommandObserver, ObservedCommand, ObservedResult, OwnChange},
};
use rivven_transport::identity::Rights;
use rivven_types::internal::encoding;

use super::{AuditEntry, AuditLog, AuditOutcome, actions};

/// Code of an entry whose comparison has failed. For the caller that is a result, and no error.
const CONDITION_NOT_MET: &str = "condition-not-met";

impl CommandObserver for AuditLog {
    fn observes_applied(&self) -> bool {
        self.records_keys()
    }

    fn observe(&self, rights: &Rights, command: ObservedCommand<'_>, result: ObservedResult<'_>) {
        let outcome = AuditOutcome::from(result);
        let single = |action, object: String| vec![(action, object)];
        let actions = match command {
            ObservedCommand::Command(command) => {
                let response = match result {
                    ObservedResult::Applied(response) => response,
                    _ => None,
                };
                return self.observe_command(rights, command, response, &outcome);
            }
            ObservedCommand::Query(query) => single(actions::KEY_READ, keys_read(query)),
            ObservedCommand::OpenSession => single(actions::SESSION_OPEN, String::new()),
            ObservedCommand::CloseSession(session) => single(actions::SESSION_CLOSE, session.0.to_string()),
            ObservedCommand::Finalize(feature, level) => {
                single(actions::FEATURE_FINALIZE, format!("{feature} {level}"))
            }
            _ => single(actions::REQUEST, String::new()),
        };
        self.record_all(rights, actions, &outcome);
    }

    fn observe_own(&self, change: OwnChange<'_>, result: ObservedResult<'_>) {
        self.changed_by_leader(change, result);
    }
}

impl AuditLog {
    /// Records the changes of an encoded command of the state machine.
    fn observe_command(
        &self,
        rights: &Rights,
        command: &[u8],
        response: Option<&[u8]>,
        outcome: &AuditOutcome,
    ) {
        for (op, result) in Op::decode_all(command, response) {
            let result = match result {
                Some(OpResponse::Kv(result)) => Some(result),
                _ => None,
            };
            let outcome = match &result {
                Some(KvResponse::Refused(refusal)) => AuditOutcome::refused(&refusal.code),
                Some(KvResponse::Conflict { .. }) => AuditOutcome::Failed(CONDITION_NOT_MET.to_owned()),
                _ => outcome.clone(),
            };
            match op {
                Op::Kv(command) => self.record_all(rights, changes(command, result.as_ref()), &outcome),
                // Clients are refused all other commands.
                Op::Partitions(_) | Op::Replicas(_) => {
                    self.record_all(rights, vec![(actions::TOPIC_CHANGE, String::new())], &outcome)
                }
                Op::Memory(_) | Op::States(_) => {
                    self.record_all(rights, vec![(actions::REQUEST, String::new())], &outcome)
                }
                Op::Tokens(_) => self.record_all(
                    rights,
                    vec![(actions::JOIN_TOKEN_CHANGE, String::new())],
                    &outcome,
                ),
                Op::ApiTokens(_) => {
                    self.record_all(rights, vec![(actions::TOKEN_CHANGE, String::new())], &outcome)
                }
                Op::Certificates(_) => self.record_all(
                    rights,
                    vec![(actions::CERTIFICATE_CHANGE, String::new())],
                    &outcome,
                ),
            }
        }
    }

    fn record_all(&self, rights: &Rights, actions: Vec<(&'static str, String)>, outcome: &AuditOutcome) {
        for (action, object) in actions {
            self.record(AuditEntry::of_caller(rights, action, object, outcome.clone()));
        }
    }
}

/// Changes of a command, each with the key or lease that it is about. A transaction changes several keys.
fn changes(command: KvCommand, result: Option<&KvResponse>) -> Vec<(&'static str, String)> {
    let one = match command {
        KvCommand::Put { key, .. }
        | KvCommand::Cas {
            key, value: Some(_), ..
        } => (actions::KEY_PUT, key),
        KvCommand::Delete { key } | KvCommand::Cas { key, value: None, .. } => (actions::KEY_DELETE, key),
        KvCommand::DeleteRange { range } => (actions::KEY_DELETE_RANGE, range_text(&range)),
        KvCommand::GrantLease { .. } => match result {
            Some(KvResponse::Leased { lease, .. }) => (actions::LEASE_GRANT, lease.to_string()),
            _ => (actions::LEASE_GRANT, String::new()),
        },
        KvCommand::RevokeLease { lease } => (actions::LEASE_REVOKE, lease.to_string()),
        // Clients renew leases all the time.
        KvCommand::RenewLease { .. } => return Vec::new(),
        KvCommand::Compact { revision } => (actions::KEY_COMPACT, revision.to_string()),
        KvCommand::Txn(txn) => {
            let succeeded = !matches!(result, Some(KvResponse::Txn { succeeded: false, .. }));
            let run = if succeeded { txn.then } else { txn.otherwise };
            return run.into_iter().filter_map(operation).collect();
        }
        _ => (actions::KEY_CHANGE, String::new()),
    };
    vec![one]
}

/// Change of one operation in a transaction; `None` for a read.
fn operation(op: KvOp) -> Option<(&'static str, String)> {
    match op {
        KvOp::Put { key, .. } => Some((actions::KEY_PUT, key)),
        KvOp::Delete { key } => Some((actions::KEY_DELETE, key)),
        KvOp::DeleteRange { range } => Some((actions::KEY_DELETE_RANGE, range_text(&range))),
        KvOp::Range { .. } => None,
        _ => Some((actions::KEY_CHANGE, String::new())),
    }
}

/// Keys that an encoded query reads; empty if it reads something else.
fn keys_read(query: &[u8]) -> String {
    if let Ok(KvQuery::Get { key, .. }) = encoding::from_bytes(query) {
        return key;
    }
    let uses = KvStore::keys_of_query(query).unwrap_or_default();
    uses.first()
        .map(|used| range_text(&used.keys))
        .unwrap_or_default()
}

/// Range as its first key and the key behind its end, such as `a/ to a0`.
fn range_text(range: &KeyRange) -> String {
    match range.end() {
        Some(end) => format!("{} to {end}", range.start()),
        None => format!("{} to the last", range.start()),
    }
}

#[cfg(test)]
mod tests {
    use rivven_raft::keys::{KvCompare, KvTxn};

    use super::*;

    #[test]
    fn a_transaction_is_recorded_as_the_changes_that_it_made() {
        let txn = KvTxn::new()
            .when(KvCompare::absent("a"))
            .then(KvOp::put("a", "secret"))
            .then(KvOp::get("b"))
            .otherwise(KvOp::Delete { key: "c".into() });
        let answered = |succeeded| KvResponse::Txn {
            revision: 1,
            succeeded,
            results: Vec::new(),
        };
        let made = |result| changes(KvCommand::Txn(txn.clone()), Some(&result));
        assert_eq!(made(answered(true)), [("key.put", "a".to_owned())]);
        assert_eq!(made(answered(false)), [("key.delete", "c".to_owned())]);
        let range = KvCommand::DeleteRange {
            range: KeyRange::prefix("a/"),
        };
        assert_eq!(
            changes(range, None),
            [("key.delete-range", "a/ to a0".to_owned())]
        );
    }
}
