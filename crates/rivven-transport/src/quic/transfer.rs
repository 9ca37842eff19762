//! Transfers: one stream on the bulk connection for each.

use std::{io, sync::Arc};

use bytes::Bytes;
use rivven_transport_rpc::{
    Caller, PeerIdentity, TaskGroup, TransferPipe,
    internal::{ChunkWriter, TransferCheck, transfer_pipe},
};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    carrier::{RecvStream, SendStream},
    class::TRANSFER_BYTE,
    outbound::Outbound,
    shared::Shared,
};
use crate::{
    identity::{Rights, Role},
    limits::{HELLO_TIMEOUT, TRANSFER_PERMIT_TIMEOUT},
};

/// Sending half of a transfer. Resets the stream on drop, unless it was finished.
struct Writer {
    stream: SendStream,
    finished: bool,
    /// Keep the connection open, and delay a shutdown, until the transfer has ended. `None` at the receiving
    /// end, whose handler does that.
    _tokens: Option<[TaskTrackerToken; 2]>,
}

impl ChunkWriter for Writer {
    async fn write_all(&mut self, chunks: &mut [Bytes]) -> io::Result<()> {
        self.stream
            .write_all_chunks(chunks)
            .await
            .map_err(io::Error::other)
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
    transfer_pipe(writer, recv, gone, moved)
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
    /// Permissions in the certificate of the peer.
    pub(super) rights: Rights,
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
            rights: self.rights.clone(),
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
