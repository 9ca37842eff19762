//! Endpoints for queries and commands in JSON, for those states of `rivven-state` that support JSON.

use bytes::Bytes;
use hyper::StatusCode;
use rivven_state::{Freshness, JsonHandle, Receipt};
use serde::de::IgnoredAny;
use serde_json::Value;

use super::{Call, operation::operation};
use crate::{
    api::StateAnswerBody,
    error::{Answer, ApiError, JSON, plain},
    query::{bad_parameter, field::Json, require_text},
};

/// Prefix of the keys for which a caller needs permission to use the state `name`.
fn keys_of(name: &str) -> String {
    format!("rivven/states/{name}/")
}

fn state(call: &Call, name: &str) -> Result<JsonHandle, ApiError> {
    Ok(JsonHandle::new(&call.cluster, name)?.on_behalf_of(call.rights.clone()))
}

operation! {
    /// Answer a query of a state that serves JSON.
    QueryState {
        /// Name of the state.
        name: String,
        /// The query. Default: `null`.
        json: Option<String>,
        /// Ask the replica of this node, without a quorum.
        local: bool,
        /// Index of a command that the reply must reflect. Needs no quorum.
        at_least: Option<u64>,
    }
    GET "/v1/states/{name}/query" -> StateAnswerBody;
    tag: States, needs: ReadKeys, cost: STATE_READ, audit: "key.read";
    respond: query, rules: |request, rules| rules.keys = keys_of(&request.name)
}

async fn query(request: QueryState, call: Call) -> Answer {
    let freshness = match (request.at_least, request.local) {
        (None, false) => Freshness::Linearizable,
        (None, true) => Freshness::Local,
        (Some(index), false) => Freshness::AtLeast(index),
        (Some(_), true) => return Err(bad_parameter("`at_least` and `local` exclude each other")),
    };
    let query = checked(&Json::text(request.json.unwrap_or_else(|| "null".into())))?;
    answer(state(&call, &request.name)?.query(freshness, query).await?)
}

operation! {
    /// Apply a command to a state that serves JSON.
    ProposeCommand {
        /// Name of the state.
        name: String,
        /// Idempotency key. A command with the same key is not applied again within 5 minutes.
        key: Option<String>,
        /// The command.
        body: Json<Value>,
    }
    POST "/v1/states/{name}/commands" -> StateAnswerBody;
    tag: States, needs: ChangeKeys, cost: STATE_WRITE, audit: "key.state-command";
    respond: propose, rules: |request, rules| rules.keys = keys_of(&request.name)
}

async fn propose(ProposeCommand { name, key, body }: ProposeCommand, call: Call) -> Answer {
    // An empty key would make all commands of a script look like retries of one.
    if let Some(key) = &key {
        require_text("key", key)?;
    }
    let command = checked(&body)?;
    answer(state(&call, &name)?.propose(key.as_deref(), command).await?)
}

/// Checks that `json` is valid JSON. Does not parse it into a `Value`, which would round large numbers.
fn checked(json: &Json<Value>) -> Result<Bytes, ApiError> {
    json.parse_as::<IgnoredAny>(r#""Take" with its quotes, or {"Put":"mail"}"#)?;
    Ok(json.bytes())
}

/// Writes a [`StateAnswerBody`].
fn answer(Receipt { index, answer, .. }: Receipt<String>) -> Answer {
    let body = format!("{{\"index\":{index},\"answer\":{answer}}}\n");
    Ok(plain(StatusCode::OK, JSON, body))
}
