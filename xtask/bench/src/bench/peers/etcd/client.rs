//! Client of etcd: gRPC with one HTTP/2 stream for each call.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use h2::{RecvStream, SendStream, client::SendRequest};
use http::Request;
use rivven_transport::{ByteStream, TaskGroup};
use tokio::net::TcpStream;

use super::encoding::{Fields, Message};
use crate::bench::peers::tls;

/// Bytes that etcd may send ahead. With the 64 KiB of HTTP/2, a large answer would wait for credit.
const WINDOW: u32 = 64 << 20;

#[derive(Clone)]
pub(in crate::bench) struct Client(SendRequest<Bytes>);

impl Client {
    pub(in crate::bench) async fn connect(addr: SocketAddr, tasks: &TaskGroup) -> Result<Self> {
        Self::over(TcpStream::connect(addr).await?, tasks).await
    }

    pub(in crate::bench) async fn over(stream: TcpStream, tasks: &TaskGroup) -> Result<Self> {
        Self::with(tls::secure(stream, None).await?, tasks).await
    }

    pub(in crate::bench) async fn with(stream: Box<dyn ByteStream>, tasks: &TaskGroup) -> Result<Self> {
        let (client, connection) = Self::handshake(stream).await?;
        tasks.spawn(connection);
        Ok(client)
    }

    /// Returns a client, and the future that drives its connection until that ends.
    pub(in crate::bench) async fn handshake(
        stream: Box<dyn ByteStream>,
    ) -> Result<(Self, impl Future<Output = ()>)> {
        let (client, connection) = h2::client::Builder::new()
            // Answers are small, and many wait for their callers.
            .data_frame_budget(1 << 20)
            .initial_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .handshake(stream)
            .await?;
        Ok((Self(client), connection.map(drop)))
    }

    /// Fails if the connection has ended, or takes no further calls.
    pub(in crate::bench) async fn ready(self) -> Result<Self> {
        Ok(Self(self.0.ready().await?))
    }

    /// Writes a value, and waits for the answer.
    pub(in crate::bench) async fn put(self, key: &str, value: &[u8]) -> Result<()> {
        self.call("etcdserverpb.KV/Put", Message::put(key, value)).await
    }

    /// Grants a lease, and returns its id.
    pub(in crate::bench) async fn grant(self, ttl: Duration) -> Result<u64> {
        let granted = self
            .ask("etcdserverpb.Lease/LeaseGrant", Message::grant(ttl))
            .await?;
        Ok(granted.number(2))
    }

    /// Calls a method, and checks the status of its answer.
    pub(in crate::bench) async fn call(self, method: &str, request: Message) -> Result<()> {
        let (_, mut answer) = self.begin(method, request, true).await?;
        while let Some(bytes) = answer.data().await {
            answer.flow_control().release_capacity(bytes?.len())?;
        }
        let trailers = answer.trailers().await?.unwrap_or_default();
        let is_done = trailers.get("grpc-status").is_some_and(|status| status == "0");
        ensure!(is_done, "etcd refused {method}: {trailers:?}");
        Ok(())
    }

    /// Calls a method, and returns its answer. A refusal has no answer.
    pub(in crate::bench) async fn ask(self, method: &str, request: Message) -> Result<Fields> {
        let (requests, answers) = self.begin(method, request, true).await?;
        let mut stream = Stream {
            requests,
            answers,
            buffer: BytesMut::new(),
        };
        let answer = stream.next().await?;
        // Without this, dropping the stream would reset it.
        while stream.answers.data().await.transpose()?.is_some() {}
        Ok(answer)
    }

    /// Opens a stream of requests and answers, with its first request.
    pub(in crate::bench) async fn stream(self, method: &str, first: Message) -> Result<Stream> {
        let (requests, answers) = self.begin(method, first, false).await?;
        Ok(Stream {
            requests,
            answers,
            buffer: BytesMut::new(),
        })
    }

    async fn begin(
        self,
        method: &str,
        first: Message,
        is_last: bool,
    ) -> Result<(SendStream<Bytes>, RecvStream)> {
        let head = Request::post(format!("http://etcd/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let (answer, mut requests) = self.0.ready().await?.send_request(head.body(())?, false)?;
        requests.send_data(first.framed()?, is_last)?;
        let answer = answer.await?;
        // A refusal before the first answer has its status in the headers.
        if let Some(cause) = answer.headers().get("grpc-message") {
            bail!("etcd refused {method}: {cause:?}");
        }
        Ok((requests, answer.into_body()))
    }
}

/// Call that carries many requests and answers.
pub(in crate::bench) struct Stream {
    requests: SendStream<Bytes>,
    answers: RecvStream,
    buffer: BytesMut,
}

impl Stream {
    pub(in crate::bench) fn send(&mut self, request: Message) -> Result<()> {
        Ok(self.requests.send_data(request.framed()?, false)?)
    }

    /// Waits for the next answer, and discards it.
    pub(in crate::bench) async fn answered(&mut self) -> Result<()> {
        self.next_bytes().await.map(drop)
    }

    pub(in crate::bench) async fn next(&mut self) -> Result<Fields> {
        Fields::parse(self.next_bytes().await?.freeze())
    }

    async fn next_bytes(&mut self) -> Result<BytesMut> {
        loop {
            if let Some([_, length @ ..]) = self.buffer.first_chunk::<5>() {
                let end = 5 + usize::try_from(u32::from_be_bytes(*length))?;
                if self.buffer.len() >= end {
                    return Ok(self.buffer.split_to(end).split_off(5));
                }
                self.buffer.reserve(end - self.buffer.len());
            }
            let bytes = self.answers.data().await.context("etcd has ended a stream")??;
            self.answers.flow_control().release_capacity(bytes.len())?;
            self.buffer.put(bytes);
        }
    }
}
