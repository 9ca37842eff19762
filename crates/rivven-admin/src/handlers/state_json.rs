//! Endpoints for queries and commands in JSON, for those states of `rivven-state` that support JSON.

use bytes::Bytes;
use hyper::StatusCode;
use rivven_cluster::Outcome;
use rivven_state::{Freshness, JsonHandle, Receipt, StateError};
use serde::de::IgnoredAny;
use serde_json::Value;

use super::{Params, Prepared, respond};
use crate::{
    api::StateAnswerBody,
    error::{Answer, ApiError, JSON, plain},
    query::bad_parameter,
};

/// Takes the name of the state from the path. To use the state, the caller must have permission for the key prefix
/// `rivven/states/NAME/`.
fn name(params: &mut Params<'_>) -> Result<String, ApiError> {
    let name = params.name()?;
    params.rules.keys = format!("rivven/states/{name}/");
    Ok(name)
}

pub(crate) fn query(params: &mut Params<'_>) -> Prepared<StateAnswerBody> {
    let name = name(params)?;
    let query = params.query.take("json").unwrap_or_else(|| "null".into());
    let is_local = params.query.take_flag("local")?;
    let freshness = match (params.query.take_number("at_least")?, is_local) {
        (None, false) => Freshness::Linearizable,
        (None, true) => Freshness::Local,
        (Some(index), false) => Freshness::AtLeast(index),
        (Some(_), true) => return Err(bad_parameter("`at_least` and `local` exclude each other")),
    };
    respond(async move |api, _| {
        let query = checked(query.into())?;
        let state = JsonHandle::new(&api.cluster, &name)?;
        answer(state.query(freshness, query).await?)
    })
}

pub(crate) fn propose(params: &mut Params<'_>) -> Prepared<StateAnswerBody, Value> {
    let name = name(params)?;
    let key = params.query.take("key");
    // Refuse an empty key. An unset variable in a script would otherwise give all commands the same key, so that they
    // look like retries of one command.
    if key.as_ref().is_some_and(String::is_empty) {
        return Err(bad_parameter("`key` is empty"));
    }
    respond(async move |api, input| {
        let command = checked(input.body)?;
        let state = JsonHandle::new(&api.cluster, &name)?;
        answer(state.propose(key.as_deref(), command).await?)
    })
}

/// Checks that `json` is valid JSON, and removes a byte-order mark. Does not parse it into a `Value`, which would round
/// large numbers.
fn checked(mut json: Bytes) -> Result<Bytes, ApiError> {
    if let Some(rest) = json.strip_prefix(b"\xef\xbb\xbf") {
        json = json.slice_ref(rest);
    }
    serde_json::from_slice::<IgnoredAny>(&json).map_err(|error| {
        let remedy = r#"send one JSON value, such as "Take" with its quotes, or {"Put":"mail"}"#;
        ApiError::bad_request("bad-json", format!("this is no JSON: {error}"), remedy)
    })?;
    Ok(json)
}

/// Writes a [`StateAnswerBody`].
fn answer(Receipt { index, answer, .. }: Receipt<String>) -> Answer {
    let body = format!("{{\"index\":{index},\"answer\":{answer}}}\n");
    Ok(plain(StatusCode::OK, JSON, body))
}

impl From<StateError> for ApiError {
    fn from(error: StateError) -> Self {
        let status = match (error.outcome(), error.code()) {
            (Outcome::Unknown, _) => StatusCode::GATEWAY_TIMEOUT,
            (_, "state-encoding") => StatusCode::BAD_REQUEST,
            (_, "query-failed") => StatusCode::INTERNAL_SERVER_ERROR,
            (_, "state-not-granted") => StatusCode::FORBIDDEN,
            (_, "state-unknown") => StatusCode::NOT_FOUND,
            (_, "state-message-too-large") => StatusCode::PAYLOAD_TOO_LARGE,
            (_, "request-quota" | "too-many-command-keys") => StatusCode::TOO_MANY_REQUESTS,
            (
                _,
                "command-key-reused"
                | "command-skipped"
                | "state-serves-no-json"
                | "state-size-quota"
                | "state-upgrade-pending",
            ) => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        let remedy = match status {
            StatusCode::GATEWAY_TIMEOUT => "repeat the command with the same `key`, or query the state first",
            StatusCode::INTERNAL_SERVER_ERROR => "mend the program of the state",
            _ if status.is_client_error() => "correct the request",
            _ => "look at /v1/health and repeat",
        };
        Self::explained(status, error.code(), &error.to_string(), remedy)
    }
}
