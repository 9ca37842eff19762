//! Frame streams that a network provides for a transfer.

use std::{fmt, io};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::Frame;

/// Reason why a frame stream ended: the other end has given up, or the connection is lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Broken(pub(crate) String);

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}

/// Sends frames in order. Dropping it before [`FrameWriter::finish`] aborts the stream.
pub(crate) trait FrameWriter: Send {
    /// Sends one frame; waits while the other end does not read.
    fn write(&mut self, frame: Frame) -> BoxFuture<'_, Result<(), Broken>>;

    /// Marks the last frame as sent. It still arrives if the writer is dropped afterwards.
    fn finish(&mut self);
}

/// Receives frames in order. Dropping it tells the other end to stop sending.
pub(crate) trait FrameReader: Send {
    /// Next frame. Cancel safety: none; do not read again after a cancelled read.
    fn read(&mut self) -> BoxFuture<'_, Result<Frame, Broken>>;
}

/// Sending half of a stream of bytes. Dropping it before [`ChunkWriter::finish`] aborts the stream.
pub trait ChunkWriter: Send {
    /// Sends all `chunks` without copying them; waits while the other end does not read.
    fn write_all(&mut self, chunks: &mut [Bytes]) -> impl Future<Output = io::Result<()>> + Send;

    /// Marks the last byte as sent. It still arrives if the writer is dropped afterwards.
    fn finish(&mut self);
}

/// Writes frames to a stream of bytes.
struct Encoder<W>(W);

impl<W: ChunkWriter> FrameWriter for Encoder<W> {
    fn write(&mut self, frame: Frame) -> BoxFuture<'_, Result<(), Broken>> {
        async move {
            let mut chunks = frame
                .encode()
                .ok_or_else(|| Broken("a frame is too long".into()))?;
            self.0.write_all(&mut chunks).await.map_err(Broken::from)
        }
        .boxed()
    }

    fn finish(&mut self) {
        self.0.finish();
    }
}

/// Reads frames from a stream of bytes.
struct Decoder<R>(R);

impl<R: AsyncRead + Send + Unpin> FrameReader for Decoder<R> {
    fn read(&mut self) -> BoxFuture<'_, Result<Frame, Broken>> {
        async move {
            let mut prefix = [0; Frame::LEN_BYTES];
            self.0.read_exact(&mut prefix).await?;
            let len = Frame::len_of(prefix).map_err(|error| Broken(error.to_string()))?;
            let mut body = BytesMut::with_capacity(len);
            while body.len() < len {
                let missing = len - body.len();
                if self.0.read_buf(&mut (&mut body).limit(missing)).await? == 0 {
                    return Err(Broken("the stream ended within a frame".into()));
                }
            }
            Frame::decode(&body.freeze()).map_err(|error| Broken(error.to_string()))
        }
        .boxed()
    }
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

/// Creates one end of a transfer on a stream of bytes. Dropping `reader` must tell the other end to stop sending. `gone`
/// resolves when the other end has given up, and `moved` tells whether another connection has replaced that of the stream.
pub fn transfer_pipe(
    writer: impl ChunkWriter + 'static,
    reader: impl AsyncRead + Send + Unpin + 'static,
    gone: BoxFuture<'static, ()>,
    moved: impl Fn() -> bool + Send + Sync + 'static,
) -> TransferPipe {
    TransferPipe {
        writer: Box::new(Encoder(writer)),
        reader: Box::new(Decoder(reader)),
        gone,
        moved: Box::new(moved),
    }
}
