//! Bodies of `/v1/states`.

use serde::{Deserialize, Serialize};

/// Answer of `POST` and `DELETE /v1/states/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangedStateBody {
    /// Name of the state.
    pub name: String,
}
