//! [`RunningWrites`]: the writes that a node waits for before it stops, so that their callers learn the results.

use rivven_transport::{Lifecycle, Work};

/// Writes through this node that have no result yet. They go on while the work of the node ends, so they have phases of
/// their own.
#[derive(Debug, Default)]
pub(super) struct RunningWrites(Lifecycle);

impl RunningWrites {
    /// Registers a write until the result is dropped. `None` once no more are accepted.
    pub(super) fn begin(&self) -> Option<Work> {
        self.0.begin("write")
    }

    /// Accepts no more writes, and waits until the others have ended.
    pub(super) async fn close(&self) {
        self.0.stop();
        self.0.finished(self.0.mark()).await;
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
