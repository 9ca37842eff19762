//! Client of the admin API, over HTTP or QUIC: typed answers, and errors that tell whether a change may have happened.

mod choice;
mod error;
mod exchange;
mod http;
mod keys;
mod quic;
mod sent_token;
mod snapshot;
mod token;

use std::{fmt, net::SocketAddr, time::Duration};

use bytes::Bytes;
use hyper::{Method, StatusCode, header::ACCEPT};
use rivven_cluster::ClientConfig;
use rivven_transport::TlsClient;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

pub use error::ClientError;
pub(crate) use http::{MakeSocket, Mount};
pub use keys::Found;
pub use rivven_admin::internal::{
    ChangeOptions, Encoded, Json, Operation, Paging, PlanQuery, ReadLevel, ops,
};
pub use snapshot::SnapshotStream;
pub(crate) use token::may_name_token;

use self::{
    exchange::{Answer, Ask},
    http::{HttpBody, HttpServer},
    quic::{QuicBody, QuicServer},
    sent_token::Token,
};

/// Default time limit of a request.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Client of the admin API.
///
/// Requests of one client run one after the other, on a connection that is opened when needed. Dropping the future of a
/// request ends it.
pub struct AdminClient {
    server: Server,
    timeout: Duration,
    /// Use the token in the file that the node names, see [`Self::with_named_token`].
    uses_named_token: bool,
}

/// Connection to the admin API.
enum Server {
    Http(HttpServer),
    Quic(QuicServer),
}

impl fmt::Debug for AdminClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut client = f.debug_struct("AdminClient");
        if let Server::Http(server) = &self.server {
            client.field("address", &server.address);
        }
        client.finish_non_exhaustive()
    }
}

/// Body of an answer that is received in parts, such as server-sent events.
pub struct AnswerStream(StreamKind);

enum StreamKind {
    Http { body: HttpBody, address: SocketAddr },
    Quic(QuicBody),
}

impl fmt::Debug for AnswerStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnswerStream").finish_non_exhaustive()
    }
}

impl AdminClient {
    /// Creates a client of the node whose admin API listens on `address`. Connects with the first request.
    #[must_use]
    pub const fn new(address: SocketAddr) -> Self {
        Self::of(Server::Http(HttpServer::new(address)))
    }

    /// Creates a client of the node whose admin API listens on `address`, over HTTPS with the operator certificate of
    /// `tls`. Needs no token.
    #[must_use]
    pub fn https(address: SocketAddr, tls: TlsClient) -> Self {
        let mut server = HttpServer::new(address);
        server.tls = Some(tls);
        Self::of(Server::Http(server))
    }

    /// Creates a client with an operator certificate, which needs no token and works from any machine.
    ///
    /// Sends requests to the first of the configured nodes that is ready, or else to the fittest that answers; to
    /// another one if that node fails and a repetition cannot apply a change twice.
    ///
    /// # Panics
    /// Called outside a tokio runtime.
    pub fn remote(config: &ClientConfig) -> Result<Self, rivven_cluster::lifecycle::ClientError> {
        Ok(Self::of(Server::Quic(QuicServer::open(config)?)))
    }

    const fn of(server: Server) -> Self {
        Self {
            server,
            timeout: DEFAULT_TIMEOUT,
            uses_named_token: false,
        }
    }

    /// Sends `token` with every request over plain HTTP, without a proof. Only for a node that the harness has started.
    pub(crate) fn with_harness_token(mut self, token: &str) -> Self {
        if let Server::Http(server) = &mut self.server {
            server.set_token(Some(Token::Text(token.to_owned())));
        }
        self
    }

    /// Sends requests over HTTP to `mount`, if there is one.
    pub(crate) fn with_mount(mut self, mount: Option<Mount>) -> Self {
        if let Server::Http(server) = &mut self.server {
            server.mount = mount.map(Into::into);
        }
        self
    }

    /// Sends a token from a file without TLS if `is_plain`, as a proxy before the node needs it.
    #[must_use]
    pub const fn with_plain_http(mut self, is_plain: bool) -> Self {
        if let Server::Http(server) = &mut self.server {
            server.is_plain = is_plain;
        }
        self
    }

    /// Sets the time limit of a request. The default is 10 s.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Connects over HTTP with sockets from `make`, for a node in another network namespace.
    #[must_use]
    pub(crate) fn with_sockets(mut self, make: MakeSocket) -> Self {
        if let Server::Http(server) = &mut self.server {
            server.sockets = Some(make);
        }
        self
    }

    /// Returns a client of the same node with the time limit `timeout`, for requests in parallel.
    #[must_use]
    pub fn renew(&self, timeout: Duration) -> Self {
        let server = match &self.server {
            Server::Http(server) => Server::Http(server.renew()),
            Server::Quic(server) => Server::Quic(server.renew()),
        };
        Self {
            server,
            timeout,
            uses_named_token: self.uses_named_token,
        }
    }

    /// Closes the connections, so that the node learns at once that the client has ended. Without this call, it learns
    /// it within seconds.
    pub async fn close(self) {
        if let Server::Quic(server) = &self.server {
            server.close().await;
        }
    }

    /// Sends one of the requests in [`ops`], and returns its answer. The time limit of the client must exceed the
    /// `wait_ms` of a request.
    pub async fn send<O>(&mut self, request: O) -> Result<O::Answer, ClientError>
    where
        O: Operation<Answer: DeserializeOwned>,
    {
        self.send_as(request).await
    }

    /// Like [`Self::send`], and reads the answer as an `A`, such as a page of it or the plan of a change.
    pub async fn send_as<A: DeserializeOwned>(&mut self, request: impl Operation) -> Result<A, ClientError> {
        let body = self.send_raw(request).await?;
        serde_json::from_slice(&body).map_err(|error| self.not_understood(error))
    }

    /// Like [`Self::send`], and returns the bytes of the answer.
    pub async fn send_raw(&mut self, request: impl Operation) -> Result<Bytes, ClientError> {
        let request = request.encode();
        Ok(self.request(request).await?.body)
    }

    /// Returns `true` if the node reports that it is ready to serve. A node that is not ready is no error.
    pub async fn is_ready(&mut self) -> Result<bool, ClientError> {
        let (status, _) = self.text(&ops::Readyz.encode().target).await?;
        Ok(status.is_success())
    }

    /// Text at `path`, whatever its status.
    pub async fn text(&mut self, path: &str) -> Result<(StatusCode, String), ClientError> {
        let answer = self.exchange(Method::GET, path, Bytes::new()).await?;
        Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
    }

    /// Starts to receive server-sent events from `path`, such as `/v1/status` or `/v1/watch?prefix=a`. The client's
    /// time limit covers the wait for the head of the answer.
    pub async fn events(&self, path: &str) -> Result<AnswerStream, ClientError> {
        let ask = Ask {
            header: Some((ACCEPT, "text/event-stream")),
            ..Ask::get(path)
        };
        Ok(self.open(ask).await?.1)
    }

    /// Sends a request whose answer is received in parts. Returns an error for every status that is not a success.
    async fn open(&self, ask: Ask<'_>) -> Result<(Answer, AnswerStream), ClientError> {
        let deadline = Instant::now() + self.timeout;
        let (mut answer, stream) = match &self.server {
            Server::Http(server) => {
                let (answer, body) = server.open(ask, deadline).await?;
                let address = server.address;
                (answer, StreamKind::Http { body, address })
            }
            Server::Quic(server) => {
                let (answer, body) = server.renew().open_answer(ask, deadline).await?;
                (answer, StreamKind::Quic(body))
            }
        };
        let mut stream = AnswerStream(stream);
        if answer.status.is_success() {
            return Ok((answer, stream));
        }
        // Errors are short and complete.
        answer.body = stream.next().await?.unwrap_or_default();
        Err(self.refused(&answer))
    }

    /// Sends a request like [`Self::exchange`], and returns an error for every status that is not a success.
    async fn request<A>(&mut self, request: Encoded<A>) -> Result<Answer, ClientError> {
        let answer = self
            .exchange(request.method, &request.target, request.body)
            .await?;
        if answer.status.is_success() {
            Ok(answer)
        } else {
            Err(self.refused(&answer))
        }
    }

    async fn exchange(&mut self, method: Method, path: &str, body: Bytes) -> Result<Answer, ClientError> {
        let answer = self.exchange_once(method.clone(), path, body.clone()).await?;
        match self.adopt_token(&answer) {
            true => self.exchange_once(method, path, body).await,
            false => Ok(answer),
        }
    }

    async fn exchange_once(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Answer, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let ask = Ask {
            method,
            body,
            ..Ask::get(path)
        };
        match &mut self.server {
            Server::Http(server) => server.exchange(ask, deadline).await,
            Server::Quic(server) => server.exchange(ask, deadline).await,
        }
    }

    fn refused(&self, answer: &Answer) -> ClientError {
        match serde_json::from_slice(&answer.body) {
            Ok(body) => ClientError::Refused {
                status: answer.status,
                body,
            },
            Err(error) => self.not_understood(error),
        }
    }

    fn not_understood(&self, cause: impl fmt::Display) -> ClientError {
        match &self.server {
            Server::Http(server) => ClientError::NotUnderstood {
                address: server.address,
                cause: cause.to_string(),
            },
            Server::Quic(_) => quic::not_understood(cause),
        }
    }
}

impl AnswerStream {
    /// Next bytes; `None` at the end. Waits without a time limit.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        match &mut self.0 {
            StreamKind::Quic(body) => body.next().await,
            StreamKind::Http { body, address } => body.next().await.map_err(|cause| ClientError::NoAnswer {
                address: *address,
                cause,
            }),
        }
    }
}
