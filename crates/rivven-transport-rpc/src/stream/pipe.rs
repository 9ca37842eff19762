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
    #[doc(hidden)]
    pub writer: Box<dyn FrameWriter>,
    #[doc(hidden)]
    pub reader: Box<dyn FrameReader>,
    /// Resolves when the other end has given up.
    #[doc(hidden)]
    pub gone: BoxFuture<'static, ()>,
    /// Whether the connection of this stream ended because another connection replaced it.
    #[doc(hidden)]
    pub moved: Box<dyn Fn() -> bool + Send + Sync>,
}

impl fmt::Debug for TransferPipe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransferPipe").finish_non_exhaustive()
    }
}
