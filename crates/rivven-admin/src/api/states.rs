//! Bodies of `/v1/states`.

use serde::{Deserialize, Serialize};

/// Answer of `POST` and `DELETE /v1/states/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangedStateBody {
    /// Name of the state.
    pub name: String,
}

/// Answer of `GET /v1/states/{name}/query` and `POST /v1/states/{name}/commands`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateAnswerBody {
    /// Index of the command, or of the last command that the reply shows.
    pub index: u64,
    /// Answer or reply of the state.
    pub answer: serde_json::Value,
}
