//! Rights of the sender of a request, as a value that its handler is given.

use std::sync::Arc;

use super::{KeyGrants, Principal};

/// Rights of the sender of a request. [`Router::register_with_rights`](crate::Router::register_with_rights) gives them
/// to a handler.
///
/// Pass this value to every function that checks a permission. [`Principal::current`] is empty in a task that the
/// handler spawns, so a check that relies on it would take a client for a member there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights(Option<Arc<Principal>>);

impl Rights {
    /// Rights of a member of the cluster, or of a program in its process: everything.
    pub const MEMBER: Self = Self(None);

    /// Rights of a client, an operator, or the holder of a token.
    #[must_use]
    pub const fn of(sender: Arc<Principal>) -> Self {
        Self(Some(sender))
    }

    /// Rights of the request that the current task begins to handle. The network has just named its sender, unless
    /// that is a member.
    pub(crate) fn of_new_request() -> Self {
        Self(Principal::current())
    }

    /// Sender of the request; `None` for a member.
    #[must_use]
    pub const fn sender(&self) -> Option<&Arc<Principal>> {
        self.0.as_ref()
    }

    /// Keys that the sender is restricted to; `None` for all keys.
    #[must_use]
    pub fn keys(&self) -> Option<&KeyGrants> {
        self.sender()?.access.keys()
    }

    /// Whether the sender may read all keys that begin with `prefix`, or change them too if `is_write`.
    #[must_use]
    pub fn allows_keys(&self, prefix: &str, is_write: bool) -> bool {
        self.sender()
            .is_none_or(|sender| sender.access.allows_keys(prefix, is_write))
    }

    /// Runs `work` on behalf of the sender, on any task. The node's handles then count it against the sender's quotas,
    /// keep it to the sender's leases, and name the sender in the audit log.
    pub async fn scope<F: Future>(&self, work: F) -> F::Output {
        match self.sender() {
            Some(sender) => Arc::clone(sender).scope(work).await,
            None => work.await,
        }
    }
}
