//! [`RunningWrites`]: the writes that a node waits for before it stops, so that their callers learn the results.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::running::{Operation, Running};

/// Writes through this node that have no result yet.
#[derive(Debug, Default)]
pub(super) struct RunningWrites {
    running: Running,
    closed: AtomicBool,
}

impl RunningWrites {
    /// Registers a write until the result is dropped. `None` once no more are accepted.
    pub(super) fn begin(&self) -> Option<Operation<'_>> {
        // Registered first, so that `close` waits for every write that finds it open.
        let write = self.running.begin();
        (!self.closed.load(Ordering::SeqCst)).then_some(write)
    }

    /// Accepts no more writes, and waits until the others have ended.
    pub(super) async fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.running.ended().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_stopping_node_waits_for_writes_and_accepts_no_more() {
        let writes = RunningWrites::default();
        let write = writes.begin();
        assert!(write.is_some());
        assert!(writes.close().now_or_never().is_none());
        assert!(writes.begin().is_none());
        drop(write);
        assert!(writes.close().now_or_never().is_some());
    }
}
