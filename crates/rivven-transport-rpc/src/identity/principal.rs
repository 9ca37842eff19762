//! Authenticated sender of a request.

use std::net::SocketAddr;

use super::Access;

/// Authenticated sender of a request, as the cluster counts and records it.
///
/// Handlers find it in their [`Rights`](super::Rights). Requests of other members have none: members act for their own
/// callers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// Kind and name, such as `client/billing`, `operator/ann`, or `token/ci` for a named token of the HTTP API. That
    /// of a node's own token is `admin.token`.
    pub name: String,
    /// Address that the request came from. Unknown for a request that was made in this process.
    pub address: Option<SocketAddr>,
    /// Role, and the keys that it may use.
    pub access: Access,
}
