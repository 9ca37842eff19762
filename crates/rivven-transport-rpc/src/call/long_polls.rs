//! Limits of the long polls from one transport, which leave slots for its other calls.

use rivven_types::NodeId;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout_at},
};

use crate::{CallError, limits::keyed::KeyedLimits};

/// Maximum number of long polls that wait at one peer.
const MAX_HELD: usize = 160;

/// Maximum number of them with the same method.
const MAX_HELD_OF_METHOD: usize = 128;

/// Maximum number of calls of one method in flight to one peer that replace long polls.
const MAX_REPLACEMENTS: usize = 32;

/// Permits by peer and method.
#[derive(Debug, Default)]
pub(crate) struct LongPolls {
    held: KeyedLimits<NodeId>,
    held_of_method: KeyedLimits<(NodeId, u16)>,
    replacements: KeyedLimits<(NodeId, u16)>,
}

impl LongPolls {
    /// Permits for a call that waits at `node`, if any are free.
    pub(crate) fn try_hold(&self, node: NodeId, method: u16) -> Option<[OwnedSemaphorePermit; 2]> {
        Some([
            self.held_of_method
                .try_acquire((node, method), MAX_HELD_OF_METHOD)?,
            self.held.try_acquire(node, MAX_HELD)?,
        ])
    }

    /// Waits for the permit of a call that replaces a long poll.
    pub(crate) async fn replace(
        &self,
        node: NodeId,
        method: u16,
        deadline: Instant,
    ) -> Result<OwnedSemaphorePermit, CallError> {
        let permits = self.replacements.of((node, method), MAX_REPLACEMENTS);
        let permit = timeout_at(deadline, permits.acquire_owned()).await;
        permit
            .ok()
            .and_then(Result::ok)
            .ok_or(CallError::Overloaded { node })
    }
}
