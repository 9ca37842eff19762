//! etcd with three members, and a client for it: gRPC with one HTTP/2 stream for each call.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use h2::{RecvStream, SendStream, client::SendRequest};
use http::Request;
use rivven_transport::{ByteStream, TaskGroup};
use tokio::net::TcpStream;

use crate::bench::{
    peer_tls::{self, PeerTls},
    process::Process,
    raft::{
        reference::{Reference, System, free_ports},
        writes::VALUE_BYTES,
    },
};

/// Whether `program` can serve HTTP at a port of its own, which [`start`] asks of it with TLS.
pub(super) fn has_http_port(program: &Path) -> bool {
    let mut version = Command::new(program);
    version.args(["--listen-client-http-urls=http://127.0.0.1:0", "--version"]);
    version.output().is_ok_and(|output| output.status.success())
}

/// Starts the members with files in `dir`, and with further `flags`.
pub(super) fn start(dir: &Path, program: &Path, has_tls: bool, flags: &[&str]) -> Result<Reference> {
    let scheme = if has_tls { "https" } else { "http" };
    let url = |port: u16| format!("{scheme}://{}:{port}", Ipv4Addr::LOCALHOST);
    let ports = free_ports::<3>()?;
    let cluster = (1..)
        .zip(ports)
        .map(|(id, [_, peer, _])| format!("{id}={}", url(peer)));
    let cluster = cluster.collect::<Vec<_>>().join(",");
    let mut started = Reference {
        system: System::Etcd,
        tls: has_tls.then(|| PeerTls::create(dir, Some(b"h2"))).transpose()?,
        ..Reference::default()
    };
    for (id, [client, peer, http]) in (1..).zip(ports) {
        let data = dir.join(format!("etcd-{id}"));
        let args = [
            ("name", format!("{id}")),
            ("data-dir", data.display().to_string()),
            ("listen-client-urls", url(client)),
            ("advertise-client-urls", url(client)),
            ("listen-peer-urls", url(peer)),
            ("initial-advertise-peer-urls", url(peer)),
            ("initial-cluster", cluster.clone()),
        ];
        let mut args = args.map(|(name, value)| format!("--{name}={value}")).to_vec();
        args.extend(flags.iter().map(ToString::to_string));
        if let Some(PeerTls {
            authority, identity, ..
        }) = &started.tls
        {
            for side in ["", "peer-"] {
                args.push(format!("--{side}cert-file={identity}"));
                args.push(format!("--{side}key-file={identity}"));
                args.push(format!("--{side}trusted-ca-file={authority}"));
                args.push(format!("--{side}client-cert-auth"));
            }
            // Without a port of its own for HTTP, etcd serves gRPC over TLS through a slower server.
            args.push(format!(
                "--listen-client-http-urls=http://{}:{http}",
                Ipv4Addr::LOCALHOST
            ));
            started.plain_ports.insert(client, http);
        }
        started.log = data.with_extension("log");
        let process = Process::start_program(program, &args, &started.log)?;
        started.processes.push(process);
        started
            .members
            .push(SocketAddr::from((Ipv4Addr::LOCALHOST, client)));
    }
    Ok(started)
}

#[derive(Clone)]
pub(super) struct Client(SendRequest<Bytes>);

impl Client {
    pub(super) async fn connect(addr: SocketAddr, tasks: &TaskGroup) -> Result<Self> {
        Self::over(TcpStream::connect(addr).await?, tasks).await
    }

    pub(super) async fn over(stream: TcpStream, tasks: &TaskGroup) -> Result<Self> {
        Self::with(peer_tls::secure(stream, None).await?, tasks).await
    }

    pub(super) async fn with(stream: Box<dyn ByteStream>, tasks: &TaskGroup) -> Result<Self> {
        let (client, connection) = Self::handshake(stream).await?;
        tasks.spawn(connection);
        Ok(client)
    }

    /// Returns a client, and the future that drives its connection until that ends.
    pub(super) async fn handshake(stream: Box<dyn ByteStream>) -> Result<(Self, impl Future<Output = ()>)> {
        let (client, connection) = h2::client::Builder::new()
            // Answers are small, and many wait for their callers.
            .data_frame_budget(1 << 20)
            .handshake(stream)
            .await?;
        Ok((Self(client), connection.map(drop)))
    }

    /// Fails if the connection has ended, or takes no further calls.
    pub(super) async fn ready(self) -> Result<Self> {
        Ok(Self(self.0.ready().await?))
    }

    /// Writes a value, and waits for the answer.
    pub(super) async fn put(self, key: &str) -> Result<()> {
        self.call("etcdserverpb.KV/Put", Message::put(key)).await
    }

    /// Reads a value; without a quorum if the read `is_local`, which is field 7 of `RangeRequest`.
    pub(super) async fn get(self, key: &str, is_local: bool) -> Result<()> {
        let range = Message::default().bytes(1, key).number(7, is_local.into());
        self.call("etcdserverpb.KV/Range", range).await
    }

    /// Calls a method, and checks the status of its answer.
    pub(super) async fn call(self, method: &str, request: Message) -> Result<()> {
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
    pub(super) async fn ask(self, method: &str, request: Message) -> Result<Fields> {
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
    pub(super) async fn stream(self, method: &str, first: Message) -> Result<Stream> {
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
pub(super) struct Stream {
    requests: SendStream<Bytes>,
    answers: RecvStream,
    buffer: BytesMut,
}

impl Stream {
    pub(super) fn send(&mut self, request: Message) -> Result<()> {
        Ok(self.requests.send_data(request.framed()?, false)?)
    }

    /// Waits for the next answer, and discards it.
    pub(super) async fn answered(&mut self) -> Result<()> {
        self.next_bytes().await.map(drop)
    }

    pub(super) async fn next(&mut self) -> Result<Fields> {
        Fields::parse(self.next_bytes().await?.freeze())
    }

    async fn next_bytes(&mut self) -> Result<BytesMut> {
        loop {
            if let Some([_, length @ ..]) = self.buffer.first_chunk::<5>() {
                let end = 5 + usize::try_from(u32::from_be_bytes(*length))?;
                if self.buffer.len() >= end {
                    return Ok(self.buffer.split_to(end).split_off(5));
                }
            }
            let bytes = self.answers.data().await.context("etcd has ended a stream")??;
            self.answers.flow_control().release_capacity(bytes.len())?;
            self.buffer.put(bytes);
        }
    }
}

/// Request in the encoding of protocol buffers, with fields from 1 to 15.
#[derive(Default)]
pub(super) struct Message(BytesMut);

impl Message {
    /// `PutRequest`: the key is field 1, the value is field 2.
    pub(super) fn put(key: &str) -> Self {
        let empty = Self(BytesMut::with_capacity(VALUE_BYTES + 32));
        empty.bytes(1, key).bytes(2, [7; VALUE_BYTES])
    }

    pub(super) fn number(mut self, field: u8, value: u64) -> Self {
        self.0.put_u8(field << 3);
        self.put_varint(value);
        self
    }

    pub(super) fn bytes(mut self, field: u8, value: impl AsRef<[u8]>) -> Self {
        self.0.put_u8((field << 3) | 2);
        self.put_varint(value.as_ref().len() as u64);
        self.0.put_slice(value.as_ref());
        self
    }

    pub(super) fn message(self, field: u8, value: Self) -> Self {
        self.bytes(field, value.0)
    }

    fn put_varint(&mut self, mut value: u64) {
        while value > 0x7f {
            self.0.put_u8(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.0.put_u8(value.to_le_bytes()[0]);
    }

    /// The message behind the flag and the length that gRPC puts before it.
    fn framed(self) -> Result<Bytes> {
        let mut framed = BytesMut::with_capacity(self.0.len() + 5);
        framed.put_u8(0);
        framed.put_u32(u32::try_from(self.0.len())?);
        framed.put(self.0);
        Ok(framed.freeze())
    }
}

/// Answer in the encoding of protocol buffers. An absent field is zero or empty.
#[derive(Default)]
pub(super) struct Fields {
    numbers: Vec<(u64, u64)>,
    bytes: Vec<(u64, Bytes)>,
}

impl Fields {
    pub(super) fn parse(mut message: Bytes) -> Result<Self> {
        let mut fields = Self::default();
        while message.has_remaining() {
            let tag = take_varint(&mut message)?;
            let value = take_varint(&mut message)?;
            match tag & 7 {
                0 => fields.numbers.push((tag >> 3, value)),
                2 if value <= message.len() as u64 => {
                    fields.bytes.push((tag >> 3, message.split_to(value.try_into()?)));
                }
                _ => bail!("field {} of an answer of etcd cannot be read", tag >> 3),
            }
        }
        Ok(fields)
    }

    pub(super) fn number(&self, field: u64) -> u64 {
        let found = self.numbers.iter().find(|(other, _)| *other == field);
        found.map_or(0, |(_, value)| *value)
    }

    pub(super) fn bytes(&self, field: u64) -> Bytes {
        self.all_bytes(field).next().unwrap_or_default()
    }

    /// Values of a repeated field.
    pub(super) fn all_bytes(&self, field: u64) -> impl Iterator<Item = Bytes> {
        let same = self.bytes.iter().filter(move |(other, _)| *other == field);
        same.map(|(_, value)| value.clone())
    }
}

fn take_varint(message: &mut Bytes) -> Result<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = message.try_get_u8()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    bail!("a number in an answer of etcd is too long")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_as_they_were_written() {
        let message = Message::default()
            .number(2, u64::MAX)
            .bytes(11, "a")
            .bytes(11, "b");
        let message = message.0.freeze();
        let fields = Fields::parse(message.clone()).unwrap();
        assert_eq!([fields.number(2), fields.number(3)], [u64::MAX, 0]);
        assert_eq!(fields.all_bytes(11).collect::<Vec<_>>(), ["a", "b"]);
        assert!(Fields::parse(message.slice(..message.len() - 1)).is_err());
    }

    #[test]
    fn a_put_has_the_encoding_of_protocol_buffers() {
        let bytes = Message::put("key").framed().unwrap();
        assert_eq!(bytes[..13], *b"\0\0\0\x01\x08\x0a\x03key\x12\x80\x02");
        assert_eq!(bytes.len(), 13 + VALUE_BYTES);
    }
}
