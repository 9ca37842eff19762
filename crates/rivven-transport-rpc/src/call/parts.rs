//! Parts: messages that a handler sends to its caller before the response.
//!
//! Parts arrive once, in order, and before the response. They are optional: a caller of release 0.1.5 takes none, and
//! neither does every network. So a handler must be able to say everything in its response too.
//!
//! The call keeps its permits, its deadline and its checks. The caller queues nothing: the protocol of the method must
//! limit what the handler sends.

use std::{fmt, sync::Arc};

use bytes::Bytes;

/// Bytes of parts that may wait to be sent on one connection.
pub const MAX_UNSENT_PART_BYTES: usize = 16 << 10;

tokio::task_local! {
    static SENDER: Arc<dyn PartSender>;
}

/// Sends the parts of one call. Only the future of its handler may use it.
pub trait PartSender: Send + Sync {
    /// Largest part in bytes that may be sent now. It shrinks while the caller does not read.
    fn room(&self) -> usize;

    /// Sends a part of at most [`Self::room`] bytes.
    fn send(&self, part: Bytes);
}

/// Sender of the call whose handler is running. `None` if its caller takes no parts.
#[must_use]
pub fn part_sender() -> Option<Arc<dyn PartSender>> {
    SENDER.try_with(Arc::clone).ok()
}

/// Runs `handler` with `sender` as its [`part_sender`].
pub fn with_part_sender<F: Future>(
    sender: Arc<dyn PartSender>,
    handler: F,
) -> impl Future<Output = F::Output> {
    SENDER.scope(sender, handler)
}

/// Function that takes the parts of a call. It runs in the task that reads the connection, so it must be short, and must
/// not use the transport.
#[derive(Clone)]
pub struct PartReceiver(Arc<dyn Fn(Bytes) + Send + Sync>);

impl PartReceiver {
    /// Receiver that passes each part to `receive`.
    pub fn new(receive: impl Fn(Bytes) + Send + Sync + 'static) -> Self {
        Self(Arc::new(receive))
    }

    /// Passes on the next part.
    pub fn receive(&self, part: Bytes) {
        (self.0)(part);
    }
}

impl fmt::Debug for PartReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartReceiver").finish_non_exhaustive()
    }
}
