//! Authenticated sender of a request.

use std::{net::SocketAddr, sync::Arc};

use tokio::task::futures::TaskLocalFuture;

use super::Access;

tokio::task_local! {
    static CURRENT: Arc<Principal>;
}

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

impl Principal {
    /// Sender of the request that the current task handles. Tasks that it spawns do not inherit it, so use it
    /// for names in logs, and check permissions with [`Rights`](super::Rights).
    #[must_use]
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Runs the handler of a request of this sender.
    pub fn scope<F: Future>(self: Arc<Self>, handler: F) -> TaskLocalFuture<Arc<Self>, F> {
        CURRENT.scope(self, handler)
    }
}
