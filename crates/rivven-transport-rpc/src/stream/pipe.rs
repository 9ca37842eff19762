//! Frame streams that a network provides for a transfer.

use std::{fmt, io};

use futures_util::future::BoxFuture;

use super::Frame;

/// Reason why a frame stream ended: the other end has given up, or the connection is lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Broken(pub String);

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}

/// Sends frames in order. Dropping it before [`FrameWriter::finish`] aborts the stream.
pub trait FrameWriter: Send {
    /// Sends one frame; waits while the other end does not read.
    fn write(&mut self, frame: Frame) -> BoxFuture<'_, Result<(), Broken>>;

    /// Marks the last frame as sent. It still arrives if the writer is dropped afterwards.
    fn finish(&mut self);
}

/// Receives frames in order. Dropping it tells the other end to stop sending.
pub trait FrameReader: Send {
    /// Next frame. Cancel safety: none; do not read again after a cancelled read.
    fn read(&mut self) -> BoxFuture<'_, Result<Frame, Broken>>;
}

/// One end of a transfer between two nodes.
pub struct TransferPipe {
    pub(crate) writer: Box<dyn FrameWriter>,
    pub(crate) reader: Box<dyn FrameReader>,
    /// Resolves when the other end has given up.
    pub(crate) gone: BoxFuture<'static, ()>,
    /// Whether the connection of this stream ended because another connection replaced it.
    pub(crate) moved: Box<dyn Fn() -> bool + Send + Sync>,
}

impl fmt::Debug for TransferPipe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransferPipe").finish_non_exhaustive()
    }
}

/// Creates one end of a transfer. `gone` resolves when the other end has given up, and `moved` tells whether another
/// connection has replaced that of the streams.
pub fn transfer_pipe(
    writer: impl FrameWriter + 'static,
    reader: impl FrameReader + 'static,
    gone: BoxFuture<'static, ()>,
    moved: impl Fn() -> bool + Send + Sync + 'static,
) -> TransferPipe {
    TransferPipe {
        writer: Box::new(writer),
        reader: Box::new(reader),
        gone,
        moved: Box::new(moved),
    }
}
