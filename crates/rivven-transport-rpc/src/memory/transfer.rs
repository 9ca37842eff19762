//! Transfers on the in-process network: frames of a stream that is reliable and ordered as long as its
//! connection lives.
//!
//! A lost frame is sent again, as by QUIC, and delays the frames after it. A cut ends the stream when the
//! connection times out.

use std::sync::Arc;

use futures_util::{FutureExt, future::BoxFuture};
use rivven_types::{NodeId, internal::lock};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    endpoint::Endpoint,
    hub::SharedHub,
    limits::{IDLE_TIMEOUT, RETRANSMIT, STREAM_FRAMES},
    link::{Frame as LinkFrame, Kind, SendResult},
};
use crate::{
    Caller, Class, TransferPipe, TransferSpec,
    identity::Rights,
    stream::{Broken, Frame, FrameReader, FrameWriter, TransferCheck},
};

/// One direction of a stream.
#[derive(Clone)]
struct Direction {
    network: SharedHub,
    from: Arc<Endpoint>,
    to: Arc<Endpoint>,
    transfer: u16,
    /// Cancelled when one of the two nodes denies the other.
    severed: CancellationToken,
}

impl Direction {
    fn nodes(&self) -> (NodeId, NodeId) {
        (self.from.identity.node, self.to.identity.node)
    }

    /// Simulates one frame of `len` bytes.
    fn send(&self, len: usize) -> SendResult {
        let (from, to) = self.nodes();
        let frame = LinkFrame {
            kind: Kind::Stream,
            class: Class::Bulk,
            method: self.transfer,
            len,
        };
        lock(&self.network).send(from, to, frame)
    }

    fn is_cut(&self) -> bool {
        let (from, to) = self.nodes();
        let mut hub = lock(&self.network);
        let cut = hub.is_cut(from, to);
        hub.stats.cut += u64::from(cut);
        cut
    }

    /// Resolves when the connection between the nodes is lost.
    async fn lost(&self) -> Broken {
        let (from, to) = self.nodes();
        loop {
            let dies = lock(&self.network).dies_at(from, to);
            if dies.is_some_and(|dies| dies <= Instant::now()) {
                return Broken("the connection timed out".into());
            }
            // The next cut, if any, ends the connection after a full idle timeout, so it is not missed.
            let look = dies.unwrap_or_else(|| Instant::now() + IDLE_TIMEOUT);
            tokio::select! {
                biased;
                () = self.from.gone.cancelled() => return Broken("one of the two nodes has left".into()),
                () = self.to.gone.cancelled() => return Broken("one of the two nodes has left".into()),
                () = self.severed.cancelled() => return Broken("one of the two nodes denies the other".into()),
                () = sleep_until(look) => {}
            }
        }
    }

    /// Time at which the other end learns of an event that is announced now, a retransmission included.
    fn notice_at(&self) -> Instant {
        match self.send(0) {
            SendResult::Arrives { at, .. } => at,
            SendResult::Lost => Instant::now() + RETRANSMIT,
        }
    }
}

struct Writer {
    direction: Direction,
    frames: mpsc::Sender<(Instant, Frame)>,
    /// Time at which the reader learns that no more frames follow.
    ended: watch::Sender<Option<Instant>>,
    /// Arrival of the latest frame; the next one arrives no earlier.
    latest: Instant,
}

impl Writer {
    async fn send(&mut self, frame: Frame) -> Result<(), Broken> {
        let len = frame.encode().map_or(0, |[head, body]| head.len() + body.len());
        let at = loop {
            match self.direction.send(len) {
                SendResult::Arrives { at, .. } => break at,
                SendResult::Lost => sleep(RETRANSMIT).await,
            }
        };
        self.latest = self.latest.max(at);
        let sent = self.frames.send((self.latest, frame)).await;
        sent.map_err(|_| Broken("the other end has stopped reading".into()))
    }
}

impl FrameWriter for Writer {
    fn write(&mut self, frame: Frame) -> BoxFuture<'_, Result<(), Broken>> {
        async move {
            let direction = self.direction.clone();
            tokio::select! {
                biased;
                sent = self.send(frame) => sent,
                broken = direction.lost() => Err(broken),
            }
        }
        .boxed()
    }

    /// Frames already sent arrive even after this end is dropped.
    fn finish(&mut self) {}
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.ended.send_replace(Some(self.direction.notice_at()));
    }
}

struct Reader {
    /// Simulated link over which the frames arrive.
    direction: Direction,
    frames: mpsc::Receiver<(Instant, Frame)>,
    ended: watch::Receiver<Option<Instant>>,
    /// Time at which the writer learns that the reader has stopped.
    stopped: watch::Sender<Option<Instant>>,
    back: Direction,
}

impl Reader {
    async fn next(&mut self) -> Result<Frame, Broken> {
        let Some((at, frame)) = self.frames.recv().await else {
            let ended = *self.ended.borrow();
            if let Some(at) = ended {
                sleep_until(at).await;
            }
            return Err(Broken("the other end has given up".into()));
        };
        sleep_until(at).await;
        // A frame that meets a cut on its way is sent again.
        while self.direction.is_cut() {
            sleep(RETRANSMIT).await;
        }
        Ok(frame)
    }
}

impl FrameReader for Reader {
    fn read(&mut self) -> BoxFuture<'_, Result<Frame, Broken>> {
        async move {
            let direction = self.direction.clone();
            tokio::select! {
                biased;
                frame = self.next() => frame,
                broken = direction.lost() => Err(broken),
            }
        }
        .boxed()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.stopped.send_replace(Some(self.back.notice_at()));
    }
}

/// Creates a stream between two nodes, and returns the ends at `forth.from` and `forth.to`.
fn stream(forth: Direction) -> [TransferPipe; 2] {
    let back = Direction {
        from: Arc::clone(&forth.to),
        to: Arc::clone(&forth.from),
        ..forth.clone()
    };
    let (here_writer, there_reader, here_gone) = one_way(forth.clone(), back.clone());
    let (there_writer, here_reader, there_gone) = one_way(back, forth);
    let end = |writer, reader, gone| TransferPipe {
        writer: Box::new(writer),
        reader: Box::new(reader),
        gone,
        // A connection in memory is never replaced.
        moved: Box::new(|| false),
    };
    [
        end(here_writer, here_reader, here_gone),
        end(there_writer, there_reader, there_gone),
    ]
}

/// Creates one direction of a stream: writer, reader, and a future that tells the writer when the reader has
/// given up.
fn one_way(direction: Direction, back: Direction) -> (Writer, Reader, BoxFuture<'static, ()>) {
    let (frames, arriving) = mpsc::channel(STREAM_FRAMES);
    let ended = watch::Sender::new(None);
    let stopped = watch::Sender::new(None);
    let gone = given_up(back.clone(), stopped.subscribe()).boxed();
    let reader = Reader {
        direction: direction.clone(),
        frames: arriving,
        ended: ended.subscribe(),
        stopped,
        back,
    };
    let writer = Writer {
        direction,
        frames,
        ended,
        latest: Instant::now(),
    };
    (writer, reader, gone)
}

async fn given_up(direction: Direction, mut stopped: watch::Receiver<Option<Instant>>) {
    let stopped = async {
        // A dropped sender has stored the time before.
        let at = stopped.wait_for(Option::is_some).await.ok().and_then(|at| *at);
        if let Some(at) = at {
            sleep_until(at).await;
        }
    };
    tokio::select! {
        biased;
        () = stopped => {}
        _ = direction.lost() => {}
    }
}

/// Opens a stream between two nodes and starts the receiver at `to`.
pub(super) fn open(
    network: &SharedHub,
    from: &Arc<Endpoint>,
    to: &Arc<Endpoint>,
    spec: TransferSpec,
    until: Instant,
) -> TransferPipe {
    from.tasks();
    let nodes = (from.identity.node, to.identity.node);
    let there = Direction {
        network: Arc::clone(network),
        from: Arc::clone(from),
        to: Arc::clone(to),
        transfer: spec.id,
        severed: lock(network).severed(nodes.0, nodes.1),
    };
    let [here, there] = stream(there);
    let permit = to.transfers.try_acquire(nodes.0);
    let check = TransferCheck {
        role: from.role,
        expired: false,
        closing: to.closing.is_cancelled(),
        over_limit: permit.is_none(),
    };
    let caller = Caller {
        peer: from.identity.as_peer(),
        role: Some(from.role),
        rights: Rights::MEMBER,
        deadline: until,
        trace: None,
    };
    let served = to.in_flight.token();
    let router = to.router.clone();
    to.tasks().spawn(async move {
        router.receive(caller, check, there).await;
        drop((permit, served));
    });
    here
}
