//! [`PartFrames`]: queues the parts that a handler sends before its answer.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use rivven_transport_rpc::internal::{MAX_UNSENT_PART_BYTES, PartSender};

use crate::quic::{
    frame::{Head, Kind, PREFIX_LEN},
    write::{Outbox, Outgoing},
};

/// Sender of the parts of one call. It wakes no task: the task that polls the handler writes the frames afterwards.
pub(super) struct PartFrames {
    pub(super) request: Head,
    pub(super) outbox: Arc<Outbox>,
    /// Bytes of the parts of all calls that were queued since `outbox` was last written out.
    pub(super) unsent_bytes: Arc<AtomicUsize>,
}

impl PartSender for PartFrames {
    fn room(&self) -> usize {
        MAX_UNSENT_PART_BYTES.saturating_sub(self.unsent_bytes.load(Ordering::Relaxed))
    }

    fn send(&self, part: Bytes) {
        self.unsent_bytes
            .fetch_add(PREFIX_LEN + part.len(), Ordering::Relaxed);
        let frame = Outgoing::new(Kind::Part, self.request.method, self.request.call, part);
        // If the stream is closed, the call ends too.
        drop(self.outbox.push(frame));
    }
}
