//! [`JsonHandle`]: queries and commands as JSON, for programs that lack the types of a state.

use std::{fmt, time::Duration};

use bytes::Bytes;
use rivven_cluster::{calls::Requester, identity::Rights};
use rivven_types::codes;
use tokio::time::Instant;

use super::{
    receipt::Receipt,
    route::{Route, Use},
};
use crate::{
    error::StateError,
    wire::{
        Freshness, JsonCommand, JsonReply, ProposeJson, QueryBody, QueryJson, check_name, check_size, key_of,
    },
};

/// Timeout of a command or a query.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Handle of a state that sets [`SERVES_JSON`](crate::State::SERVES_JSON). The admin API uses this handle, and names
/// its caller with [`Self::on_behalf_of`].
///
/// Messages have the form that `serde_json` gives the types of the state. Each call times out after 5 s.
pub struct JsonHandle {
    route: Route,
    rights: Rights,
}

impl fmt::Debug for JsonHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JsonHandle").field(&self.route.name).finish()
    }
}

impl JsonHandle {
    /// Handle of the state `name`, for a `&Cluster` or a `&Client`.
    ///
    /// # Errors
    /// The name is not valid.
    pub fn new(requester: impl Into<Requester>, name: &str) -> Result<Self, StateError> {
        check_name(name).map_err(|rule| StateError::new(codes::STATE_UNKNOWN, "?", rule))?;
        let route = Route::new(name, requester.into(), None);
        let rights = Rights::MEMBER;
        Ok(Self { route, rights })
    }

    /// Makes the handle of a node act for a caller: it obeys the grants in `rights`, and commands carry the caller's name.
    #[must_use]
    pub fn on_behalf_of(mut self, rights: Rights) -> Self {
        self.rights = rights;
        self
    }

    /// Answers `query`.
    ///
    /// # Errors
    /// Like [`Replicated::query`](crate::Replicated::query); `state-encoding` if the JSON is not a query of the state.
    pub async fn query(&self, freshness: Freshness, query: Bytes) -> Result<Receipt<String>, StateError> {
        check_size(&self.route.name, "the query", &query)?;
        let request = self.route.request(QueryBody { freshness, query });
        request.check_grant(&self.rights, false)?;
        let call = self
            .route
            .call::<QueryJson, _>(&request, Use::Json, Instant::now() + TIMEOUT, |_| ());
        let JsonReply { index, json } = Box::pin(call).await.map_err(StateError::not_done)?.response;
        Ok(Receipt { index, answer: json })
    }

    /// Applies `command`. With a `key` it acts like [`Replicated::propose_once`](crate::Replicated::propose_once).
    /// Without one, the command is not sent again after an unknown outcome.
    ///
    /// # Errors
    /// [`StateError::outcome`] says whether the command may have been applied.
    pub async fn propose(&self, key: Option<&str>, command: Bytes) -> Result<Receipt<String>, StateError> {
        check_size(&self.route.name, "the command", &command)?;
        let usage = if key.is_some() { Use::Json } else { Use::JsonOnce };
        let request = self.route.request(JsonCommand {
            caller: self.rights.sender().map(|caller| caller.name.clone()),
            key: key.map(|key| key_of(key.as_bytes())),
            json: command,
        });
        request.check_grant(&self.rights, true)?;
        let call = self
            .route
            .call::<ProposeJson, _>(&request, usage, Instant::now() + TIMEOUT, |_| ());
        let JsonReply { index, json } = Box::pin(call).await?.response;
        Ok(Receipt { index, answer: json })
    }
}
