//! Transfers an image (a full copy of a state) between two nodes. The image is streamed, so neither node needs a
//! temporary file or a buffer for the whole image.

use std::{
    cell::OnceCell,
    io::{self, ErrorKind, Read, Write},
    sync::Arc,
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use rivven_cluster::{
    NodeId,
    transport::{CallCtx, Offered, Rejection, TransferCtx},
};
use rivven_types::{codes, internal::lock};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::{
    data::{ArrivedImage, ExpectedImage, Purpose, Replica},
    files,
    source::{ReceivedImage, origin_of_image},
    types,
};
use crate::{
    machine::{
        Failure, Open,
        image::{ImageReader, Mark},
    },
    wire::{DataOrigin, Describe, Image, ImageRequest, Request, SendImage},
};

/// Number of chunks that are buffered between the program and the network while a copy of the data is transferred.
/// `SENT_PIECES` applies to the sender, and `RECEIVED_PIECES` to the receiver.
///
/// The receiver's buffer holds 32 MiB, so that the transfer continues while the receiving program syncs to disk.
const SENT_PIECES: usize = 8;
const RECEIVED_PIECES: usize = 128;

/// While it receives an image, the node checks its free disk space each time this many bytes have arrived.
const SPACE_CHECK_BYTES: u64 = 1 << 20;

/// Timeout that is used in two places when a replica copies the data of another replica:
///
/// - As the timeout of the `SendImage` call. During that call, the sender catches up and captures its data.
/// - As the idle timeout of the transfer. The transfer fails if no bytes are written or read for this long.
const IMAGE_TIMEOUT: Duration = Duration::from_mins(1);

/// Timeout for each of these three waits when a replica copies the data of another replica:
///
/// - The receiver waits for the description of the sender's types.
/// - The sender waits until it has applied the command index that the receiver has requested.
/// - The receiver waits for the transfer to begin, after the sender has accepted the request.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Reason why a replica has failed to get new data.
pub(super) enum NotRefilled {
    /// The program or the disk of this node has failed.
    Here(Failure),
    /// The sending node or the transfer has failed. Copying from another node may succeed.
    There(String),
}

impl Replica {
    /// Replaces this replica's data with a full copy from the node `source`. Returns the index of the last command in
    /// the copy.
    ///
    /// The copy is rejected unless it includes all commands up to `lowest.index`. It must also belong to the state and
    /// the Raft group that `lowest` names.
    pub(super) async fn receive(self: &Arc<Self>, source: NodeId, lowest: Mark) -> Result<u64, NotRefilled> {
        lock(&self.notes).begin_replacement();
        self.check_types_of(source).await?;
        let (ArrivedImage { offered, done }, origin) = self
            .request_with_origin(source, lowest)
            .await
            .map_err(NotRefilled::There)?;
        let (pieces, received) = self.pipe(RECEIVED_PIECES);
        let pump = async move {
            let mut incoming = offered.accept_from(0).await;
            while let Ok(Some(piece)) = incoming.chunk().await
                && pieces.send(piece).await.is_ok()
            {}
        };
        let install = self.write(move |replica, data| {
            let pipe = PipeReader {
                received,
                piece: Bytes::new(),
            };
            let no_room = OnceCell::new();
            let mut input = WithinReserve {
                input: pipe,
                replica,
                bytes: 0,
                no_room: &no_room,
            };
            let mut image =
                ImageReader::new(&mut input).map_err(|error| NotRefilled::There(error.to_string()))?;
            let mark = image.mark;
            if !mark.has_reached(lowest) {
                return Err(NotRefilled::There("it has sent another image".into()));
            }
            let received = ReceivedImage {
                source,
                origin,
                index: mark.index,
                is_converted: image.version < replica.local.version,
            };
            let origin = received.origin_of_copy();
            let created = files::create(&replica.local.dir, |dir| {
                files::set_source(dir, origin.copied_from).map_err(|error| Failure::of_file(dir, error))?;
                replica.opener.create(dir, mark, Some(&mut image))
            });
            let machine = created.map_err(|failure| match (no_room.get(), image.error()) {
                (Some(cause), _) => NotRefilled::Here(Failure::new(cause)),
                (None, Some(cause)) => NotRefilled::There(cause.to_owned()),
                (None, None) => NotRefilled::Here(failure),
            })?;
            *data = Some(Open { machine, mark });
            let is_upgrading = replica.local.is_upgrading();
            lock(&replica.notes).refilled(origin, is_upgrading);
            Ok(mark.index)
        });
        let installed = if self.is_simulated() {
            pump.await;
            install.await
        } else {
            let ((), installed) = tokio::join!(pump, install);
            installed
        };
        let _ = done.send(());
        installed
    }

    /// Fails if the program of `source` declares the same version of the state as this program, but encodes it with
    /// other Rust types.
    async fn check_types_of(&self, source: NodeId) -> Result<(), NotRefilled> {
        let request = Request {
            name: self.local.name.clone(),
            is_relayed: true,
            body: None,
            types: Vec::new(),
        };
        let transport = &self.local.node.context.transport;
        let ctx = CallCtx::timeout(CATCH_UP_TIMEOUT);
        let theirs = match transport.call::<Describe>(source, &request, ctx).await {
            Ok(described) => described.map_err(|error| NotRefilled::There(error.to_string()))?,
            Err(error) => return Err(NotRefilled::There(error.to_string())),
        };
        match theirs.and_then(|theirs| theirs.changed_type(&self.program.shapes)) {
            Some(what) => Err(NotRefilled::Here(Failure::new(types::refusal(
                what,
                self.local.version,
            )))),
            None => Ok(()),
        }
    }

    /// Requests a copy of the data of `source`. Also asks for the origin of that data: whether `source` has itself
    /// copied it from a third node.
    ///
    /// The origin is needed later, when the replicas compare their hashes and vote on the correct data. A copy has
    /// every fault of its original, so an original and all its copies must count as one vote.
    async fn request_with_origin(
        &self,
        source: NodeId,
        lowest: Mark,
    ) -> Result<(ArrivedImage, DataOrigin), String> {
        const UNKNOWN_ORIGIN: &str = "it has not told the origin of its image";
        let before = self.local.ask_origin(source).await.ok_or(UNKNOWN_ORIGIN)?;
        let arrived = self.request(source, lowest).await?;
        let after = self.local.ask_origin(source).await;
        let origin = origin_of_image(before, after).ok_or(UNKNOWN_ORIGIN)?;
        Ok((arrived, origin))
    }

    /// Asks `source` for an image, and waits until its transfer arrives.
    async fn request(&self, source: NodeId, lowest: Mark) -> Result<ArrivedImage, String> {
        let (arrived, arrival) = oneshot::channel();
        let request = ImageRequest {
            name: self.local.name.clone(),
            generation: lowest.generation,
            at_least: lowest.index,
        };
        *lock(&self.expected) = Some(ExpectedImage {
            request: request.clone(),
            arrived,
        });
        let transport = &self.local.node.context.transport;
        let asked = transport
            .call::<SendImage>(source, &request, CallCtx::timeout(IMAGE_TIMEOUT))
            .await;
        asked.map_err(|error| error.to_string())??;
        let arrival = timeout(CATCH_UP_TIMEOUT, arrival).await;
        arrival
            .ok()
            .and_then(Result::ok)
            .ok_or_else(|| "its transfer did not begin".to_owned())
    }

    /// Hands an incoming image transfer to the task that has requested the image, and waits until the transfer ends.
    pub(crate) async fn accept(&self, request: &ImageRequest, offered: Offered) -> Result<(), Rejection> {
        let unexpected = || Rejection::new(codes::STATE_UNAVAILABLE, "this node does not wait for the image");
        let ExpectedImage { arrived, .. } = lock(&self.expected)
            .take_if(|expected| expected.request == *request)
            .ok_or_else(unexpected)?;
        let (done, end) = oneshot::channel();
        arrived
            .send(ArrivedImage { offered, done })
            .map_err(|_| unexpected())?;
        end.await.map_err(|_| unexpected())
    }

    /// Begins to send an image to `to`.
    pub(crate) async fn send(self: Arc<Self>, to: NodeId, request: ImageRequest) -> Result<(), String> {
        let permit = Arc::clone(&self.transfers)
            .try_acquire_owned()
            .map_err(|_| "it sends other images")?;
        let mut progress = self.local.progress.subscribe();
        let reached =
            progress.wait_for(|now| now.is_applying(request.generation) && now.index >= request.at_least);
        let has_reached = matches!(timeout(CATCH_UP_TIMEOUT, reached).await, Ok(Ok(_)));
        if !has_reached {
            return Err("it is behind".into());
        }
        let content = self
            .image(Purpose::Refill)
            .await
            .map_err(|failure| failure.to_string())?;
        let (pieces, received) = self.pipe(SENT_PIECES);
        let tasks = self.local.node.tasks.clone();
        // A write error can be ignored here, because the receiver detects a truncated image.
        tasks.blocking(move || content(&mut PipeWriter(pieces)));
        tasks.spawn(async move {
            let received = &tokio::sync::Mutex::new(received);
            let pace = &self.pace;
            let next = move |_offset| async move {
                let piece = received.lock().await.recv().await.unwrap_or_default();
                pace.admit(piece.len()).await;
                Ok(piece)
            };
            let ctx = TransferCtx::new().idle_timeout(IMAGE_TIMEOUT);
            let sent = self
                .local
                .node
                .context
                .transport
                .send_stream::<Image, _, _>(to, &request, next, ctx)
                .await;
            if let Err(error) = sent {
                tracing::debug!(state = request.name, to, %error, "the transfer of an image has ended early");
            }
            drop(permit);
        });
        Ok(())
    }

    /// Creates a channel that buffers `pieces` chunks of a transfer.
    ///
    /// A simulation runs each blocking task to completion, so the writer finishes before the reader starts. In a
    /// simulation, the channel therefore ignores `pieces`, and is large enough for the whole transfer.
    fn pipe(&self, pieces: usize) -> (mpsc::Sender<Bytes>, mpsc::Receiver<Bytes>) {
        mpsc::channel(if self.is_simulated() { 1 << 20 } else { pieces })
    }

    fn is_simulated(&self) -> bool {
        self.local.node.context.machine.is_some()
    }
}

/// Reader of an incoming image. It fails if storing the image would use the disk space that is reserved for the
/// cluster's Raft log.
struct WithinReserve<'a> {
    input: PipeReader,
    replica: &'a Replica,
    /// Bytes read so far.
    bytes: u64,
    /// Set if the reader has failed for lack of disk space. The text gives the cause and the remedy.
    no_room: &'a OnceCell<String>,
}

impl Read for WithinReserve<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(out)?;
        let before = self.bytes;
        self.bytes += read as u64;
        if before / SPACE_CHECK_BYTES == self.bytes / SPACE_CHECK_BYTES {
            return Ok(read);
        }
        // Find out how many of the received bytes have not been written to disk yet. For an in-memory state that is all
        // of them, because its file is written only after the transfer. For a state on disk it is none.
        let unwritten = if self.replica.opener.is_in_memory() {
            self.bytes
        } else {
            0
        };
        match self.replica.local.free_space.check_image(unwritten) {
            Ok(()) => Ok(read),
            Err(cause) => Err(io::Error::other(self.no_room.get_or_init(|| cause).clone())),
        }
    }
}

struct PipeWriter(mpsc::Sender<Bytes>);

impl Write for PipeWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self
            .0
            .try_send(Bytes::copy_from_slice(bytes))
            .or_else(|refused| match refused {
                mpsc::error::TrySendError::Full(piece) => self.0.blocking_send(piece).map_err(drop),
                mpsc::error::TrySendError::Closed(_) => Err(()),
            });
        sent.map(|()| bytes.len())
            .map_err(|()| ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct PipeReader {
    received: mpsc::Receiver<Bytes>,
    piece: Bytes,
}

impl Read for PipeReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() {
            self.piece = match self.received.try_recv() {
                Err(mpsc::error::TryRecvError::Empty) => self.received.blocking_recv().unwrap_or_default(),
                other => other.unwrap_or_default(),
            };
        }
        (&mut self.piece).reader().read(out)
    }
}
