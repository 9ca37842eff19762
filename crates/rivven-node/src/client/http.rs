//! Connection to the admin API over HTTP or HTTPS.

mod proof;

use std::{fmt, io, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    Method, Request, Response,
    body::Incoming,
    client::conn::http1::{SendRequest, handshake},
    header::{AUTHORIZATION, HOST, HeaderValue},
    http::request::Builder,
};
use hyper_util::rt::TokioIo;
use rivven_transport::{ByteStream, TlsClient, identity::KeyHash, internal::connect_to_any_key};
use tokio::{
    net::{TcpSocket, TcpStream},
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::{
    error::ClientError,
    exchange::{Answer, Ask, MAX_ANSWER},
    sent_token::{FileToken, Token},
};

/// Creates the socket that connects to an address.
pub(crate) type MakeSocket = Arc<dyn Fn(SocketAddr) -> io::Result<TcpSocket> + Send + Sync>;

/// Place of the admin API in another server, such as a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    /// Header `Host`, by which that server may choose among its sites.
    pub(crate) host: String,
    /// Prefix of all paths, with a slash at its start and none at its end.
    pub(crate) path: String,
}

/// Address of an admin API, and the open connection to it.
pub(super) struct HttpServer {
    pub(super) address: SocketAddr,
    pub(super) mount: Option<Arc<Mount>>,
    token: Option<Token>,
    /// Whether a proxy without TLS may stand before the node, so that a token must travel over plain HTTP.
    pub(super) is_plain: bool,
    pub(super) sockets: Option<MakeSocket>,
    /// Certificate for HTTPS; `None` for plain HTTP.
    pub(super) tls: Option<TlsClient>,
    connection: Option<Connection>,
}

/// Open connection. Dropping it closes it.
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// Task that sends and receives.
    _driver: JoinSet<()>,
}

/// Facts about the server of a connection.
struct OtherEnd {
    /// Key of its TLS handshake, which no authority has vouched for. `None` over plain HTTP.
    key: Option<KeyHash>,
    /// Port from which the connection goes out.
    client_port: u16,
}

/// Body that is being received, and the connection that it uses alone.
pub(super) struct HttpBody {
    body: Incoming,
    _connection: Connection,
}

impl HttpServer {
    pub(super) const fn new(address: SocketAddr) -> Self {
        Self {
            address,
            mount: None,
            token: None,
            is_plain: false,
            sockets: None,
            tls: None,
            connection: None,
        }
    }

    /// Same server, with a connection of its own.
    pub(super) fn renew(&self) -> Self {
        Self {
            address: self.address,
            mount: self.mount.clone(),
            token: self.token.clone(),
            is_plain: self.is_plain,
            sockets: self.sockets.clone(),
            tls: self.tls.clone(),
            connection: None,
        }
    }

    /// Sends `token` with further requests. Closes the open connection, whose server has proved nothing.
    pub(super) fn set_token(&mut self, token: Option<Token>) {
        self.token = token;
        self.connection = None;
    }

    pub(super) const fn has_token(&self) -> bool {
        self.token.is_some()
    }

    pub(super) async fn exchange(&mut self, ask: Ask<'_>, deadline: Instant) -> Result<Answer, ClientError> {
        // Taken out, so that a request that is dropped half way closes its connection.
        // A connection takes another request only once it has processed the end of the last answer.
        let connection = match self.connection.take() {
            Some(mut open) => before(deadline, open.sender.ready()).await.ok().map(|()| open),
            None => None,
        };
        let mut connection = match connection {
            Some(open) => open,
            None => self.connect(deadline).await?,
        };
        let response = self.send(&mut connection, ask, deadline).await?;
        let (head, body) = response.into_parts();
        let body = before(deadline, Limited::new(body, MAX_ANSWER).collect()).await;
        let body = body.map_err(|cause| self.no_answer(cause))?.to_bytes();
        self.connection = Some(connection);
        Ok(Answer {
            status: head.status,
            headers: head.headers,
            body,
        })
    }

    /// Sends a request on a connection of its own. Returns the head of the answer; its body is not received yet.
    pub(super) async fn open(
        &self,
        ask: Ask<'_>,
        deadline: Instant,
    ) -> Result<(Answer, HttpBody), ClientError> {
        let mut connection = self.connect(deadline).await?;
        let response = self.send(&mut connection, ask, deadline).await?;
        let (head, body) = response.into_parts();
        let answer = Answer {
            status: head.status,
            headers: head.headers,
            body: Bytes::new(),
        };
        let body = HttpBody {
            body,
            _connection: connection,
        };
        Ok((answer, body))
    }

    /// Opens a connection on which the token may be sent.
    async fn connect(&self, deadline: Instant) -> Result<Connection, ClientError> {
        let token = match &self.token {
            Some(Token::File(token)) => Some(token),
            Some(Token::Text(_)) | None => None,
        };
        let connected = before(deadline, self.handshake(token)).await;
        let (mut connection, server) = connected.map_err(|cause| self.unreachable(cause))?;
        if let Some(token) = token {
            self.demand_proof(&mut connection, (token, &server), deadline)
                .await?;
        }
        Ok(connection)
    }

    async fn handshake(&self, token: Option<&FileToken>) -> io::Result<(Connection, OtherEnd)> {
        let stream = match &self.sockets {
            Some(make) => make(self.address)?.connect(self.address).await?,
            None => TcpStream::connect(self.address).await?,
        };
        stream.set_nodelay(true)?;
        let client_port = stream.local_addr()?.port();
        let (stream, key): (Box<dyn ByteStream>, _) = match &self.tls {
            Some(tls) => (tls.connect(stream).await?, None),
            None if token.is_some() && !self.is_plain => {
                let (stream, key) = connect_to_any_key(stream).await?;
                (stream, Some(key))
            }
            None => (Box::new(stream), None),
        };
        let (sender, driver) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        let mut tasks = JoinSet::new();
        // The sender reports how the connection ended.
        tasks.spawn(async move { drop(driver.await) });
        let connection = Connection {
            sender,
            _driver: tasks,
        };
        Ok((connection, OtherEnd { key, client_port }))
    }

    /// Head of a request, without a credential.
    fn head(&self, method: Method, path: &str) -> Builder {
        let (host, prefix) = match &self.mount {
            Some(mount) => (mount.host.clone(), mount.path.as_str()),
            None => (self.address.to_string(), ""),
        };
        let request = Request::builder().method(method);
        request.uri(format!("{prefix}{path}")).header(HOST, host)
    }

    /// Sends a request, and waits for the head of its answer.
    async fn send(
        &self,
        connection: &mut Connection,
        ask: Ask<'_>,
        deadline: Instant,
    ) -> Result<Response<Incoming>, ClientError> {
        let mut request = self.head(ask.method, ask.path);
        if let Some((name, value)) = ask.header {
            request = request.header(name, value);
        }
        if let Some(token) = &self.token {
            let value = HeaderValue::try_from(format!("Bearer {}", token.reveal()));
            let mut value = value.unwrap_or(HeaderValue::from_static(""));
            value.set_sensitive(true);
            request = request.header(AUTHORIZATION, value);
        }
        let request = request.body(Full::new(ask.body));
        let request = request
            .map_err(|error| self.unreachable(format!("`{}` is not a path to ask for: {error}", ask.path)))?;
        let response = before(deadline, connection.sender.send_request(request)).await;
        response.map_err(|cause| self.no_answer(cause))
    }

    const fn unreachable(&self, cause: String) -> ClientError {
        let address = self.address;
        ClientError::Unreachable { address, cause }
    }

    pub(super) const fn no_answer(&self, cause: String) -> ClientError {
        let address = self.address;
        ClientError::NoAnswer { address, cause }
    }
}

impl HttpBody {
    /// Next bytes; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, String> {
        while let Some(frame) = self.body.frame().await {
            if let Ok(bytes) = frame.map_err(|error| error.to_string())?.into_data() {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }
}

/// Result of `work`, or an error after `deadline`.
async fn before<T, E: fmt::Display>(
    deadline: Instant,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    match timeout_at(deadline, work).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err("timed out".to_owned()),
    }
}
