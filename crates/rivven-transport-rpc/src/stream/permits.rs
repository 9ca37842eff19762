//! Limits of concurrent transfers.

use rivven_types::NodeId;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout_at},
};

use crate::{CallError, limits::keyed::KeyedLimits};

/// Concurrent transfers from one node to another. Further ones wait, and fail as overloaded after the idle
/// timeout of the transfer.
pub const MAX_TRANSFERS: usize = 4;

/// Permits for transfers, [`MAX_TRANSFERS`] for each peer.
#[derive(Debug, Default)]
pub(crate) struct TransferPermits(KeyedLimits<NodeId>);

impl TransferPermits {
    pub(crate) async fn acquire(
        &self,
        to: NodeId,
        until: Instant,
    ) -> Result<OwnedSemaphorePermit, CallError> {
        match timeout_at(until, self.0.of(to, MAX_TRANSFERS).acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) | Err(_) => Err(CallError::Overloaded { node: to }),
        }
    }

    /// Permit for a transfer from `from`, if one is free.
    pub(crate) fn try_acquire(&self, from: NodeId) -> Option<OwnedSemaphorePermit> {
        self.0.try_acquire(from, MAX_TRANSFERS)
    }
}
