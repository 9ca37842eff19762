//! Bodies of `/v1/states`.

use serde::{Deserialize, Serialize};

/// Answer of `POST` and `DELETE /v1/states/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedStateBody {
    /// Name of the state.
    pub name: String,
}

/// Answer of `GET /v1/states/{name}/query` and `POST /v1/states/{name}/commands`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateAnswerBody {
    /// For a command, its index. For a query, the index of the last command that the reply reflects.
    pub index: u64,
    /// The state's answer to the command, or its reply to the query.
    pub answer: serde_json::Value,
}
