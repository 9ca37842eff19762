//! Rights of the sender of a request, as a value that its handler is given.

use std::{net::SocketAddr, sync::Arc};

use super::{Access, KeyGrants, Principal};

/// Rights of the sender of a request. A handler finds them in [`Caller::rights`](crate::Caller::rights).
///
/// Pass this value to every function that checks a permission. The handles of a node, and the calls that a handler makes,
/// act as that node unless they are given other rights.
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

    /// Rights of a caller at `address` that has presented no certificate: no keys.
    #[must_use]
    pub fn without_certificate(address: SocketAddr) -> Self {
        Self::of(Arc::new(Principal {
            name: "anonymous".to_owned(),
            address: Some(address),
            access: Access::nothing(),
        }))
    }

    /// Name of the sender, such as `client/billing`; empty for a member.
    #[must_use]
    pub fn name(&self) -> &str {
        self.sender().map_or("", |sender| &sender.name)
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
}
