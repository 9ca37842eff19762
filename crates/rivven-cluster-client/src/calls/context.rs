//! [`Context`]: what a handler knows of its call.

use std::time::Duration;

use rivven_transport::Caller;
use tokio::time::Instant;

use crate::requester::Requester;

/// Caller and deadline of a call, and the handles through which its handler uses the cluster.
///
/// The handles act as the node, not as the caller. Each has its own timeout, so that a handler can finish its work after the
/// caller has gone. To give up together with the caller, use `with_timeout(cx.remaining())`.
#[derive(Clone, Debug)]
pub struct Context {
    requester: Requester,
    caller: Caller,
    id: String,
}

impl Context {
    /// Context of a call that the node of `requester` has received, for the key `id`.
    #[doc(hidden)]
    #[must_use]
    pub fn new(requester: Requester, caller: Caller, id: String) -> Self {
        Self {
            requester: requester.in_current_chain(),
            caller,
            id,
        }
    }

    /// Same context, for a handler that runs in a shard now.
    #[doc(hidden)]
    #[must_use]
    pub fn in_current_shard(mut self) -> Self {
        self.requester.keep_calling_shards();
        self
    }

    /// Sender of the call, with its role and its rights. `caller().rights.name()` is the name of a client.
    #[must_use]
    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Time at which the caller stops waiting. The handler runs on.
    #[must_use]
    pub const fn deadline(&self) -> Instant {
        self.caller.deadline
    }

    /// Time that is left until the [deadline](Self::deadline); zero once it has passed.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.deadline().saturating_duration_since(Instant::now())
    }

    /// Id of the entity, or key of a call to an owner. Empty in a call to a node.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }
}

impl From<&Context> for Requester {
    fn from(context: &Context) -> Self {
        context.requester.clone()
    }
}
