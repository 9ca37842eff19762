//! Status, code and remedy of each error of the cluster.

use std::any::TypeId;

use hyper::StatusCode;
use rivven_cluster::{
    Outcome, ReadError, WriteError,
    access::{JoinTokenError, RotateError},
    keys::KvReadError,
    lifecycle::{BackupError, FeatureError, FinalizeError},
    membership::{MemberError, MemberRefusal, MembershipError, TransferError},
    raft,
    topics::{PartitionError, RingError},
    transport::Rejection,
};

use crate::{
    api::{ChangeTopicBody, ConfigureBody, CreateTokenBody, MakeJoinTokenBody, NewTopicBody, RevokeBody},
    error::ApiError,
};

/// Remedies for errors whose message has none.
const WAIT: &str = "wait until /readyz passes and repeat, or ask another node";
const SEE_STATUS: &str = "look at /v1/status and repeat";

/// Refusals of a write that depend on the current state, in contrast to invalid requests.
const CONFLICTS: [&str; 14] = [
    "command-acknowledged",
    "command-not-failed",
    "state-in-use",
    "session-quota",
    "lease-quota",
    "key-quota",
    "byte-quota",
    "too-many-keys",
    "state-full",
    "memory-full",
    "too-many-leases",
    "lease-full",
    "too-many-sessions",
    "session-number-reused",
];

/// Refusals of a node whose history must not be continued. Another node may serve.
const OF_HISTORY: [&str; 3] = ["cluster-recovered", "other-founding", "superseded"];

/// Error with the form "cause; remedy". A message without a remedy gets `transient` only if waiting can help.
fn explained(status: StatusCode, code: &str, message: &str, transient: &str) -> ApiError {
    let remedy = match (code, status) {
        ("invalid-setting", _) => {
            "choose one of these values; `rivven-node settings list` and GET /v1/settings explain them"
        }
        (_, StatusCode::CONFLICT) => "read the current state, and change it or the request",
        _ if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS => {
            "correct the request, and repeat it"
        }
        _ => transient,
    };
    ApiError::explained(status, code, message, remedy)
}

/// Refusal by admission.
impl From<Rejection> for ApiError {
    fn from(Rejection { code, message, .. }: Rejection) -> Self {
        let (status, code) = match code.as_str() {
            code @ ("request-quota" | "append-quota") => (StatusCode::TOO_MANY_REQUESTS, code),
            "maybe-executed" => (StatusCode::GATEWAY_TIMEOUT, "unknown-outcome"),
            code => (StatusCode::SERVICE_UNAVAILABLE, code),
        };
        explained(status, code, &message, SEE_STATUS)
    }
}

/// Error for a request body that is no `T`, with an example of one.
pub(super) fn bad_json<T: 'static>(error: &serde_json::Error) -> ApiError {
    let examples = [
        (
            TypeId::of::<NewTopicBody>(),
            r#"{"name":"orders","partitions":12,"replication_factor":3}"#,
        ),
        (
            TypeId::of::<ChangeTopicBody>(),
            r#"{"partitions":24,"settings":{"min-in-sync-replicas":"2"}}"#,
        ),
        (
            TypeId::of::<ConfigureBody>(),
            r#"{"settings":{"moves-in-flight":"32"}}"#,
        ),
        (
            TypeId::of::<CreateTokenBody>(),
            r#"{"name":"dashboard","role":"viewer","life_s":86400}"#,
        ),
        (TypeId::of::<MakeJoinTokenBody>(), r#"{"node":4,"life_s":3600}"#),
        (
            TypeId::of::<RevokeBody>(),
            r#"{"holder":"client/billing","reason":"stolen"}"#,
        ),
    ];
    let remedy = match examples.iter().find(|(body, _)| *body == TypeId::of::<T>()) {
        Some((_, example)) => format!("send JSON such as {example}"),
        None => "send a JSON object with the fields that GET /v1/openapi.json lists for this path".to_owned(),
    };
    let message = format!("the request body is not valid for this path: {error}");
    ApiError::bad_request("bad-json", message, remedy)
}

/// Status of a change that failed, unless the request itself is at fault.
const fn by_outcome(outcome: Outcome) -> StatusCode {
    match outcome {
        Outcome::NotDone => StatusCode::SERVICE_UNAVAILABLE,
        Outcome::Unknown => StatusCode::GATEWAY_TIMEOUT,
    }
}

/// Remedy for a change that was not done, if its message has none. Waiting does not make an invalid request valid.
fn not_done(status: StatusCode) -> &'static str {
    match status {
        StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND | StatusCode::PAYLOAD_TOO_LARGE => {
            "correct the request"
        }
        _ => WAIT,
    }
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> Self {
        use PartitionError as P;
        let status = match &error {
            WriteError::Refused(refusal) if refusal.code.ends_with("too-large") => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            WriteError::Refused(refusal) if refusal.code == "request-quota" => StatusCode::TOO_MANY_REQUESTS,
            WriteError::Refused(refusal) if OF_HISTORY.contains(&refusal.code.as_str()) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            WriteError::Refused(refusal) if matches!(&*refusal.code, "lease-not-found" | "state-unknown") => {
                StatusCode::NOT_FOUND
            }
            WriteError::Refused(refusal) if refusal.code == "lease-not-owned" => StatusCode::FORBIDDEN,
            WriteError::Refused(refusal) if CONFLICTS.contains(&refusal.code.as_str()) => {
                StatusCode::CONFLICT
            }
            WriteError::Partition(
                P::UnknownTopic
                | P::UnknownNode { .. }
                | P::UnknownPartition { .. }
                | P::UnknownRebalance { .. },
            ) => StatusCode::NOT_FOUND,
            WriteError::Partition(
                P::TopicExists { .. }
                | P::NotEnoughNodes { .. }
                | P::InvalidMove { .. }
                | P::NoRoom { .. }
                | P::StalePlan { .. }
                | P::RebalanceUnderWay { .. }
                | P::RebalanceStatus { .. },
            ) => StatusCode::CONFLICT,
            WriteError::Refused(_) | WriteError::Partition(_) => StatusCode::BAD_REQUEST,
            error => by_outcome(error.outcome()),
        };
        let remedy = match error.outcome() {
            Outcome::NotDone => not_done(status),
            Outcome::Unknown => "read the current state before repeating the change",
        };
        let message = match &error {
            WriteError::Refused(refusal) => refusal.message.clone(),
            error => error.to_string(),
        };
        match &error {
            // The valid values are part of the cause, whatever their punctuation.
            error if error.code() == "invalid-setting" => {
                explained(status, error.code(), &message.replace("; ", ", "), remedy)
            }
            error => explained(status, error.code(), &message, remedy),
        }
    }
}

/// Error of opening, renewing or closing a session. A session that has ended is not found. No write is lost: all three
/// can be repeated.
pub(super) fn session(error: WriteError) -> ApiError {
    match error {
        WriteError::SessionLost { .. } => ApiError::not_found(
            error.code(),
            "there is no such session: it has ended",
            "open a new one: POST /v1/sessions",
        ),
        error => error.into(),
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        let status = match &error {
            ReadError::Revision(KvReadError::Compacted { .. }) => StatusCode::GONE,
            ReadError::Revision(_) => StatusCode::NOT_FOUND,
            ReadError::Raft(raft::ReadError::Refused(refusal)) => {
                let status = match refusal.code.as_str() {
                    "lease-not-owned" => StatusCode::FORBIDDEN,
                    _ => StatusCode::TOO_MANY_REQUESTS,
                };
                return Self::explained(status, &refusal.code, &refusal.message, WAIT);
            }
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        explained(status, error.code(), &error.to_string(), WAIT)
    }
}

impl From<TransferError> for ApiError {
    fn from(error: TransferError) -> Self {
        let status = match error.code() {
            "not-a-voter" => StatusCode::BAD_REQUEST,
            // The requested node may still take over leadership.
            "transfer-timeout" => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        explained(status, error.code(), &error.to_string(), SEE_STATUS)
    }
}

/// Repeating the request only creates another key.
impl From<RotateError> for ApiError {
    fn from(error: RotateError) -> Self {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        explained(status, error.code(), &error.to_string(), SEE_STATUS)
    }
}

impl From<MembershipError> for ApiError {
    fn from(error: MembershipError) -> Self {
        use MemberError::Refused;
        let status = match &error {
            MembershipError::Raft(Refused(MemberRefusal::UnknownMember { .. })) => StatusCode::NOT_FOUND,
            MembershipError::Raft(Refused(MemberRefusal::Refused(_))) => StatusCode::BAD_REQUEST,
            // The current membership does not allow the change.
            MembershipError::SoleReplica { .. }
            | MembershipError::StateAtRisk { .. }
            | MembershipError::Raft(Refused(_)) => StatusCode::CONFLICT,
            error => by_outcome(error.outcome()),
        };
        let remedy = match error.outcome() {
            Outcome::NotDone => not_done(status),
            Outcome::Unknown => "look at /v1/membership before asking again",
        };
        explained(status, error.code(), &error.to_string(), remedy)
    }
}

impl From<JoinTokenError> for ApiError {
    fn from(error: JoinTokenError) -> Self {
        let status = match error {
            JoinTokenError::Write(error) => return error.into(),
            JoinTokenError::Life { .. } | JoinTokenError::Make(_) => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        explained(status, error.code(), &error.to_string(), WAIT)
    }
}

/// Finalising a level again is harmless, even if the outcome of the first attempt is unknown.
impl From<FeatureError> for ApiError {
    fn from(error: FeatureError) -> Self {
        let status = match &error {
            FeatureError::Finalize(FinalizeError::Unsupported { .. }) => StatusCode::CONFLICT,
            FeatureError::Finalize(FinalizeError::Propose(raft::ProposeError::Refused(refusal)))
                if refusal.code == "invalid-feature" =>
            {
                StatusCode::BAD_REQUEST
            }
            FeatureError::Finalize(FinalizeError::Propose(error)) => by_outcome(error.outcome()),
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::explained(
            status,
            error.code(),
            &error.to_string(),
            "look at /v1/features and repeat",
        )
    }
}

impl From<RingError> for ApiError {
    fn from(error: RingError) -> Self {
        let status = StatusCode::CONFLICT;
        Self::explained(
            status,
            error.code(),
            &error.to_string(),
            "use fewer virtual nodes",
        )
    }
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        explained(status, error.code(), &error.to_string(), WAIT)
    }
}
