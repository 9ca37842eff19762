//! Transfers: one stream on the bulk connection for each.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use futures_util::{FutureExt, future::BoxFuture};
use rivven_transport_rpc::{
    Caller, PeerIdentity, TaskGroup, TransferPipe,
    internal::{Broken, Dispatch as _, Frame, FrameReader, FrameWriter, TransferCheck, transfer_pipe},
};
use tokio::{
    io::AsyncReadExt,
    sync::Semaphore,
    time::{Instant, timeout},
};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    carrier::{RecvStream, SendStream},
    class::TRANSFER_BYTE,
    limits::{HELLO_TIMEOUT, TRANSFER_PERMIT_TIMEOUT},
    outbound::Outbound,
    shared::Shared,
};
use crate::identity::Role;

/// Frame writer on a stream. Resets the stream on drop, unless it was finished.
struct Writer {
    stream: SendStream,
    finished: bool,
    /// Keep the connection open, and delay a shutdown, until the transfer has ended. `None` at the receiving
    /// end, whose handler does that.
    _tokens: Option<[TaskTrackerToken; 2]>,
}

impl FrameWriter for Writer {
    fn write(&mut self, frame: Frame) -> BoxFuture<'_, Result<(), Broken>> {
        async move {
            let mut pieces = frame
                .encode()
                .ok_or_else(|| Broken("a frame is too long".into()))?;
            let written = self.stream.write_all_chunks(&mut pieces).await;
            written.map_err(|error| Broken(error.to_string()))
        }
        .boxed()
    }

    fn finish(&mut self) {
        self.stream.finish();
        self.finished = true;
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if !self.finished {
            self.stream.reset();
        }
    }
}

/// Frame reader on a stream. Stops the stream on drop.
struct Reader(RecvStream);

impl FrameReader for Reader {
    fn read(&mut self) -> BoxFuture<'_, Result<Frame, Broken>> {
        async move {
            let mut prefix = [0; Frame::LEN_BYTES];
            AsyncReadExt::read_exact(&mut self.0, &mut prefix).await?;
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

fn pipe(
    (send, recv): (SendStream, RecvStream),
    tokens: Option<[TaskTrackerToken; 2]>,
    moved: impl Fn() -> bool + Send + Sync + 'static,
) -> TransferPipe {
    // Any end, by a reset or a lost connection, means that the other end has given up.
    let gone = send.stopped();
    let writer = Writer {
        stream: send,
        finished: false,
        _tokens: tokens,
    };
    transfer_pipe(writer, Reader(recv), gone, moved)
}

/// Opens the stream of a transfer on `outbound`. `None` if the connection was left or has ended.
pub(super) async fn open(outbound: &Outbound, in_flight: TaskTrackerToken) -> Option<TransferPipe> {
    let tokens = [outbound.begin_transfer()?, in_flight];
    let (mut send, recv) = outbound.connection.open_bi().await.ok()?;
    send.write_all(&[TRANSFER_BYTE]).await.ok()?;
    Some(pipe((send, recv), Some(tokens), outbound.replaced()))
}

/// State shared by the incoming transfers of one connection.
pub(super) struct Receiving {
    pub(super) shared: Arc<Shared>,
    pub(super) peer: PeerIdentity,
    pub(super) role: Role,
    pub(super) expired: bool,
    /// Permits for concurrent transfers.
    pub(super) permits: Arc<Semaphore>,
}

impl Receiving {
    /// Receives the transfer on a new stream. Its handler runs in `handlers`.
    pub(super) fn start(&self, send: SendStream, recv: RecvStream, handlers: &TaskGroup) {
        let permit = Arc::clone(&self.permits).acquire_owned();
        let mut check = TransferCheck {
            role: self.role,
            expired: self.expired,
            closing: self.shared.is_closing(),
            over_limit: false,
        };
        let caller = Caller {
            peer: self.peer.clone(),
            role: Some(self.role),
            deadline: Instant::now() + HELLO_TIMEOUT,
            trace: None,
        };
        let in_flight = self.shared.in_flight.token();
        let router = self.shared.router.clone();
        let pipe = pipe((send, recv), None, || false);
        handlers.spawn(async move {
            let permit = timeout(TRANSFER_PERMIT_TIMEOUT, permit).await;
            check.over_limit = permit.is_err();
            router.receive(caller, check, pipe).await;
            drop((permit, in_flight));
        });
    }
}
