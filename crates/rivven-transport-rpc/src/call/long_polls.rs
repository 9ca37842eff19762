//! Limits the long polls that one transport sends, so that capacity remains for its other calls.

use rivven_types::NodeId;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout_at},
};

use crate::{CallError, limits::keyed::KeyedLimits, method::header::MethodKey};

/// Maximum number of long polls that wait at one peer.
const MAX_HELD: usize = 160;

/// Maximum number of long polls of one method that wait at one peer.
const MAX_HELD_OF_METHOD: usize = 128;

/// Once the limit on long polls is reached, each further long poll is replaced by a call that the peer answers at once.
/// At most this many such replacement calls are in flight for each peer and method.
const MAX_REPLACEMENTS: usize = 32;

/// Limits on the outgoing long polls, for each peer and for each method at a peer.
#[derive(Debug, Default)]
pub(crate) struct LongPolls {
    held: KeyedLimits<NodeId>,
    held_of_method: KeyedLimits<(NodeId, MethodKey)>,
    replacements: KeyedLimits<(NodeId, MethodKey)>,
}

impl LongPolls {
    /// Takes the permits for a long poll of `method` at `node`. Returns `None` if a limit on long polls is reached.
    pub(crate) fn try_hold(&self, node: NodeId, method: MethodKey) -> Option<[OwnedSemaphorePermit; 2]> {
        Some([
            self.held_of_method
                .try_acquire((node, method), MAX_HELD_OF_METHOD)?,
            self.held.try_acquire(node, MAX_HELD)?,
        ])
    }

    /// Waits for a permit for a replacement call. If a long poll exceeds the limits, it is replaced by a call that the
    /// peer answers at once.
    pub(crate) async fn replace(
        &self,
        node: NodeId,
        method: MethodKey,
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
