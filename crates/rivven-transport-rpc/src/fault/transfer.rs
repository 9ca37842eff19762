//! Fault injection for transfers: delayed frames, frames blocked by a cut, lost connections.

use futures_util::{FutureExt, future::BoxFuture};
use rivven_types::NodeId;
use tokio::time::{Instant, sleep};

use super::{FaultLayer, Faulty, RETRY};
use crate::{
    CallError, TransferPipe, TransferSpec,
    stream::{Broken, Frame, FrameReader, FrameWriter},
};

/// Faults for the frames of one transfer.
struct FrameFaults {
    layer: FaultLayer,
    here: NodeId,
    there: NodeId,
}

impl FrameFaults {
    /// Applies the faults of a frame that the sender writes.
    async fn before_write(&self) -> Result<(), Broken> {
        let plan = self.layer.plan_frame(self.here, self.there);
        if !plan.wait.is_zero() {
            sleep(plan.wait).await;
        }
        self.wait_for_heal(self.here, self.there).await;
        self.check_connection(plan.lose_request)
    }

    /// Applies the faults of a frame that the receiver writes.
    async fn after_read(&self) -> Result<(), Broken> {
        self.wait_for_heal(self.there, self.here).await;
        self.check_connection(self.layer.plan_frame(self.here, self.there).lose_response)
    }

    /// Waits until no cut affects this direction.
    async fn wait_for_heal(&self, from: NodeId, to: NodeId) {
        let mut first = true;
        while self.layer.is_cut(from, to) {
            self.layer.lock().stats.cut += u64::from(first);
            first = false;
            sleep(RETRY).await;
        }
    }

    fn check_connection(&self, lost: bool) -> Result<(), Broken> {
        self.layer.lock().stats.broken_transfers += u64::from(lost);
        if lost { Err(connection_lost()) } else { Ok(()) }
    }
}

fn connection_lost() -> Broken {
    Broken("the connection was lost".into())
}

/// One end of a frame stream, with faults.
struct End<T> {
    /// `None` once the connection is lost.
    inner: Option<T>,
    faults: FrameFaults,
}

impl FrameWriter for End<Box<dyn FrameWriter>> {
    fn write(&mut self, frame: Frame) -> BoxFuture<'_, Result<(), Broken>> {
        async move {
            if let Err(broken) = self.faults.before_write().await {
                self.inner = None;
                return Err(broken);
            }
            let inner = self.inner.as_mut().ok_or_else(connection_lost)?;
            inner.write(frame).await
        }
        .boxed()
    }

    fn finish(&mut self) {
        if let Some(inner) = &mut self.inner {
            inner.finish();
        }
    }
}

impl FrameReader for End<Box<dyn FrameReader>> {
    fn read(&mut self) -> BoxFuture<'_, Result<Frame, Broken>> {
        async move {
            let inner = self.inner.as_mut().ok_or_else(connection_lost)?;
            let frame = inner.read().await?;
            if let Err(broken) = self.faults.after_read().await {
                self.inner = None;
                return Err(broken);
            }
            Ok(frame)
        }
        .boxed()
    }
}

impl Faulty {
    pub(super) async fn open_faulty(
        &self,
        to: NodeId,
        spec: TransferSpec,
        until: Instant,
    ) -> Result<TransferPipe, CallError> {
        let here = self.inner.local().node;
        let pipe = self.inner.open_transfer(to, spec, until).await?;
        let faults = || FrameFaults {
            layer: self.layer.clone(),
            here,
            there: to,
        };
        Ok(TransferPipe {
            writer: Box::new(End {
                inner: Some(pipe.writer),
                faults: faults(),
            }),
            reader: Box::new(End {
                inner: Some(pipe.reader),
                faults: faults(),
            }),
            ..pipe
        })
    }
}
