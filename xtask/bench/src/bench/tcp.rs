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
fn take_frame(bytes: &mut BytesMut) -> Option<BytesMut> {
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
}

impl Client {
    pub(super) async fn connect(addr: SocketAddr, tasks: &TaskGroup) -> Result<Self> {
        Ok(Self::over(super::peer_tls::connect(addr, None).await?, tasks))
    }

    pub(super) fn over(stream: Box<dyn ByteStream>, tasks: &TaskGroup) -> Self {
        let (read, write) = tokio::io::split(stream);
        let client = Self(Arc::new(Shared {
            write: write.into(),
            queue: Mutex::default(),
            queued: Notify::new(),
        }));
        tasks.spawn(read_loop(Arc::clone(&client.0), read));
        tasks.spawn(write_loop(Arc::clone(&client.0)));
        client
    }

    /// Sends a request, and waits for an answer of [`RESPONSE`] bytes.
    pub(super) async fn call(self, body: Bytes) -> Result<()> {
        let answer = self.exchange(&body).await?;
        ensure!(answer.len() == RESPONSE, "a response of {} bytes", answer.len());
        Ok(())
    }

    /// Sends a request, and waits for the answer.
    pub(super) async fn exchange(&self, body: &[u8]) -> Result<Bytes> {
        let (answer, answered) = oneshot::channel();
        let len = u32::try_from(body.len())?.to_be_bytes();
        let alone = {
            let mut queue = self.0.queue();
            queue.bytes.extend_from_slice(&len);
            queue.bytes.extend_from_slice(body);
            queue.waiting.push_back(answer);
            queue.waiting.len() == 1 && self.0.write_now(&mut queue.bytes)
        };
        if !alone {
            self.0.queued.notify_one();
        }
        answered.await.context("the connection ended")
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

async fn read_loop(shared: Arc<Shared>, mut stream: ReadHalf<Box<dyn ByteStream>>) -> Result<()> {
    let mut read = BytesMut::with_capacity(READ);
    let mut answers = Vec::new();
    loop {
        read.reserve(READ);
        if stream.read_buf(&mut read).await? == 0 {
            return Ok(());
        }
        while let Some(body) = take_frame(&mut read) {
            answers.push(body.freeze());
        }
        let waiting: Vec<_> = shared.queue().waiting.drain(..answers.len()).collect();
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
