//! Reference over raw TCP: length-delimited requests on one connection, without TLS, methods or deadlines.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use rivven_transport::{ByteStream, TaskGroup};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf},
    net::{TcpListener, TcpStream},
    sync::{Notify, oneshot},
    task::yield_now,
    time::Instant,
};

use super::{
    load::{LoadResults, WARM_UP},
    wire::RESPONSE,
};

/// Size of the read buffer, in bytes.
const READ: usize = 256 << 10;

/// Answers requests on all connections.
pub(super) async fn serve(listener: TcpListener, tasks: TaskGroup) -> Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        tasks.spawn(answer(stream));
    }
}

async fn answer(mut stream: TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut read = BytesMut::with_capacity(READ);
    let mut write = Vec::new();
    loop {
        read.reserve(READ);
        if stream.read_buf(&mut read).await? == 0 {
            return Ok(());
        }
        while take_frame(&mut read).is_some() {
            write.extend(frame(RESPONSE));
        }
        stream.write_all(&write).await?;
        write.clear();
    }
}

fn frame(len: usize) -> Vec<u8> {
    let mut bytes = u32::try_from(len).unwrap_or(0).to_be_bytes().to_vec();
    bytes.resize(4 + len, 0);
    bytes
}

/// Takes the body of the first frame, if it is complete.
pub(super) fn take_frame(bytes: &mut BytesMut) -> Option<BytesMut> {
    let len = u32::from_be_bytes(*bytes.first_chunk()?) as usize;
    if bytes.len() < 4 + len {
        return None;
    }
    bytes.advance(4);
    Some(bytes.split_to(len))
}

/// Connection that many tasks use concurrently, as with the transport: each task is woken by its own answer. One task
/// writes all queued requests, another reads the answers, which have the order of the requests.
#[derive(Clone)]
pub(super) struct Client(Arc<Shared>);

struct Shared {
    write: tokio::sync::Mutex<WriteHalf<Box<dyn ByteStream>>>,
    queue: Mutex<Queue>,
    queued: Notify,
}

#[derive(Default)]
struct Queue {
    bytes: Vec<u8>,
    waiting: VecDeque<oneshot::Sender<Bytes>>,
    has_ended: bool,
}

impl Client {
    pub(super) async fn connect(addr: SocketAddr, tasks: &TaskGroup) -> Result<Self> {
        let stream = super::peers::tls::connect(addr, None).await?;
        Ok(Self::with_decoder(stream, tasks, |read, _| {
            Ok(take_frame(read).map(BytesMut::freeze))
        }))
    }

    /// Speaks another protocol. `decode` takes the next answer from the bytes that were read, if it is complete, and
    /// handles the other messages before it.
    pub(super) fn with_decoder(
        stream: Box<dyn ByteStream>,
        tasks: &TaskGroup,
        decode: impl FnMut(&mut BytesMut, &Self) -> Result<Option<Bytes>> + Send + 'static,
    ) -> Self {
        let (read, write) = tokio::io::split(stream);
        let client = Self(Arc::new(Shared {
            write: write.into(),
            queue: Mutex::default(),
            queued: Notify::new(),
        }));
        let reader = client.clone();
        tasks.spawn(async move {
            let ended = read_loop(&reader, read, decode).await;
            let mut queue = reader.0.queue();
            queue.has_ended = true;
            queue.waiting.clear();
            ended
        });
        tasks.spawn(write_loop(Arc::clone(&client.0)));
        client
    }

    /// Sends a request, and waits for an answer of [`RESPONSE`] bytes.
    pub(super) async fn call(self, body: Bytes) -> Result<()> {
        let answer = self.exchange(&body).await?;
        ensure!(answer.len() == RESPONSE, "a response of {} bytes", answer.len());
        Ok(())
    }

    /// Sends `body` behind its length, as [`Self::request`] does.
    pub(super) fn exchange(&self, body: &[u8]) -> impl Future<Output = Result<Bytes>> + use<> {
        let len = u32::try_from(body.len()).unwrap_or(u32::MAX);
        self.request(&[len.to_be_bytes().as_slice(), body])
    }

    /// Sends a request at once. The future waits for its answer.
    pub(super) fn request(&self, parts: &[&[u8]]) -> impl Future<Output = Result<Bytes>> + use<> {
        let (answer, answered) = oneshot::channel();
        self.enqueue(parts, Some(answer));
        async move { answered.await.context("the connection ended") }
    }

    /// Sends a message that has no answer.
    pub(super) fn send(&self, parts: &[&[u8]]) {
        self.enqueue(parts, None);
    }

    fn enqueue(&self, parts: &[&[u8]], answer: Option<oneshot::Sender<Bytes>>) {
        let mut queue = self.0.queue();
        if queue.has_ended {
            return;
        }
        let is_alone = queue.waiting.is_empty();
        for part in parts {
            queue.bytes.extend_from_slice(part);
        }
        queue.waiting.extend(answer);
        let is_written = is_alone && self.0.write_now(&mut queue.bytes);
        drop(queue);
        if !is_written {
            self.0.queued.notify_one();
        }
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes a single request from the caller's task, as far as the socket accepts it. Returns whether it was
    /// written completely.
    fn write_now(&self, bytes: &mut Vec<u8>) -> bool {
        let Ok(mut write) = self.write.try_lock() else {
            return false;
        };
        let written = write.write(bytes).now_or_never().and_then(Result::ok);
        bytes.drain(..written.unwrap_or(0));
        bytes.is_empty() && write.flush().now_or_never().is_some()
    }
}

async fn write_loop(shared: Arc<Shared>) -> Result<()> {
    loop {
        shared.queued.notified().await;
        // Lets other tasks queue their requests first.
        yield_now().await;
        let mut write = shared.write.lock().await;
        let bytes = std::mem::take(&mut shared.queue().bytes);
        write.write_all(&bytes).await?;
        write.flush().await?;
    }
}

async fn read_loop(
    client: &Client,
    mut stream: ReadHalf<Box<dyn ByteStream>>,
    mut decode: impl FnMut(&mut BytesMut, &Client) -> Result<Option<Bytes>>,
) -> Result<()> {
    let mut read = BytesMut::new();
    let mut answers = Vec::new();
    loop {
        // While callers hold answers, more room needs a new buffer.
        if read.capacity() - read.len() < READ / 4 {
            read.reserve(READ);
        }
        if stream.read_buf(&mut read).await? == 0 {
            return Ok(());
        }
        while let Some(answer) = decode(&mut read, client)? {
            answers.push(answer);
        }
        let waiting: Vec<_> = {
            let mut queue = client.0.queue();
            ensure!(answers.len() <= queue.waiting.len(), "an answer has no request");
            queue.waiting.drain(..answers.len()).collect()
        };
        for (answer, waiting) in answers.drain(..).zip(waiting) {
            // The caller may have stopped waiting.
            let _ = waiting.send(answer);
        }
    }
}

/// Keeps `at_a_time` requests of `len` bytes in flight from a single loop, without other tasks, with one write and
/// one read for all. This shows the limit of the socket.
pub(super) async fn run(
    addr: SocketAddr,
    len: usize,
    at_a_time: usize,
    duration: Duration,
) -> Result<LoadResults> {
    let mut stream = TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    let (mut reader, mut writer) = stream.split();
    let request = frame(len);
    let mut read = BytesMut::with_capacity(READ);
    let mut write = Vec::new();
    let mut in_flight = VecDeque::with_capacity(at_a_time);
    let mut times = Vec::new();
    let mut due = at_a_time;
    let from = Instant::now() + duration / WARM_UP;
    let until = from + duration;
    loop {
        let now = Instant::now();
        if now >= until {
            return Ok(LoadResults::new(times, duration));
        }
        write.clear();
        for _ in 0..std::mem::take(&mut due) {
            write.extend_from_slice(&request);
            in_flight.push_back(now);
        }
        // Responses are short and fit into the socket's buffer, so writing all requests before reading cannot block.
        writer.write_all(&write).await?;
        read.reserve(READ);
        if reader.read_buf(&mut read).await? == 0 {
            bail!("the TCP reference closed its connection");
        }
        let now = Instant::now();
        while take_frame(&mut read).is_some() {
            due += 1;
            if let Some(start) = in_flight.pop_front().filter(|start| *start >= from) {
                times.push(now - start);
            }
        }
    }
}
