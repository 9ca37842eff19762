//! One connection of a server: its permit, TLS, and its requests.

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, pending, ready},
};
use http_body_util::BodyExt as _;
use hyper::{
    Request, Response,
    body::{Body as HttpBody, Frame, Incoming as IncomingBody, SizeHint},
    header::{CONNECTION, HeaderValue},
    server::conn::http1,
    service::{Service, service_fn},
};
use hyper_util::rt::{TokioIo, TokioTimer};
use rivven_cluster::{
    identity::Principal,
    transport::{
        ByteStream, FairLimit, FairPermit, TLS_HANDSHAKE_TIMEOUT, TlsAccepted, TlsClientState, TlsPeer,
        TlsServer,
    },
};
use rivven_types::codes;
use tokio::{net::TcpStream, sync::watch, time::timeout};

use super::{
    limits::{Entry, Limits},
    open_files::FileBudget,
    policy::{ConnectionPolicy, Encryption, MAX_HEADER_BYTES, MAX_HEADERS},
    stream::WriteTimeout,
};
use crate::{
    error::{ApiError, Body},
    pieces::FailIfCutOff,
};

/// First byte of a TLS connection: a record with a handshake message (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;

/// Cause of the end of a connection that a newcomer replaces.
const IDLE: &str = "it was idle, and others wait";

/// Service that serves whole connections. The boxed future is compiled once, in this crate, and not by each user.
pub(crate) trait Connect: Send + Sync {
    fn connect(&self, accepted: Accepted) -> BoxFuture<'static, ()>;

    /// Waits until the node has started.
    fn started(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    /// TLS with the certificate of the node, once the node has started.
    fn tls_server(&self) -> Option<TlsServer> {
        None
    }
}

/// Accepted TCP connection.
pub(super) struct Incoming {
    pub(super) stream: TcpStream,
    pub(super) remote: SocketAddr,
    pub(super) policy: ConnectionPolicy,
    /// Becomes true when the server stops.
    pub(super) stopped: watch::Receiver<bool>,
}

/// Connection whose requests can be answered.
pub(crate) struct Accepted<T = Box<dyn ByteStream>> {
    pub(super) stream: T,
    /// Longest wait for the headers of a request.
    pub(super) headers: Duration,
    pub(super) stopped: watch::Receiver<bool>,
    pub(super) connection: Connection,
}

/// Connection of a request, as an extension of the request.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    remote: SocketAddr,
    peer: Option<TlsPeer>,
    /// True if every request needs a credential, except those to the health endpoints.
    needs_credential: bool,
    is_encrypted: bool,
    permit: FairPermit,
    holders: FairLimit<String>,
    watchers: FairLimit<String>,
    /// True once `permit` is one of `holders`.
    is_authenticated: AtomicBool,
}

impl Connection {
    /// Connection on this machine, without a certificate.
    #[cfg(test)]
    pub(super) fn local() -> Self {
        let remote = SocketAddr::from(([127, 0, 0, 1], 1));
        let limits = Limits::new();
        let permit = limits.strangers.try_acquire(remote.ip().into());
        Self(Arc::new(Inner {
            remote,
            peer: None,
            needs_credential: false,
            is_encrypted: false,
            permit: permit.unwrap(),
            holders: limits.holders,
            watchers: limits.watchers,
            is_authenticated: AtomicBool::new(false),
        }))
    }

    fn new(client: Inner) -> Self {
        let connection = Self(Arc::new(client));
        if let Some(peer) = connection.peer() {
            connection.authenticated(&peer.subject.to_string());
        }
        connection
    }

    /// Address of the client.
    pub(crate) fn remote(&self) -> SocketAddr {
        self.0.remote
    }

    /// Holder of the client certificate, if the client has proven one.
    pub(crate) fn peer(&self) -> Option<&TlsPeer> {
        self.0.peer.as_ref()
    }

    /// Name and permissions of that holder.
    pub(crate) fn principal(&self) -> Option<Arc<Principal>> {
        self.peer()?.principal.clone()
    }

    /// True if every request needs a credential, except those to the health endpoints.
    pub(crate) fn needs_credential(&self) -> bool {
        self.0.needs_credential
    }

    /// Whether the client has begun the connection with TLS.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.0.is_encrypted
    }

    /// Records that the client has proven to be `holder`, so that strangers cannot take the place of the connection.
    pub(crate) fn authenticated(&self, holder: &str) {
        let Inner {
            permit,
            holders,
            is_authenticated,
            ..
        } = &*self.0;
        if !is_authenticated.load(Ordering::Relaxed) && permit.move_to(holders, holder.to_owned()) {
            is_authenticated.store(true, Ordering::Relaxed);
        }
    }

    /// Records that the connection serves a watch of `caller`, so that it leaves its place to other requests.
    pub(crate) fn watches(&self, caller: String) {
        // Without a free permit, the connection keeps the one that it has.
        self.0.permit.move_to(&self.0.watchers, caller);
    }

    /// Counts the connection among the ordinary ones of `caller` again. Returns `false` if it must close instead.
    pub(crate) fn end_watch(&self, caller: &str) -> bool {
        let Inner { permit, holders, .. } = &*self.0;
        // Many waits can end at once. They must not displace the connection with which a holder renews its lease.
        let has_room = holders.in_use() < FileBudget::of_process().holders / 2;
        let holder = self
            .peer()
            .map_or_else(|| caller.to_owned(), |peer| peer.subject.to_string());
        has_room && permit.move_to(holders, holder)
    }
}

impl Incoming {
    /// Serves the connection until it ends, or until a newcomer takes its place.
    pub(super) async fn serve(self, service: Arc<dyn Connect>, entry: Entry, limits: Limits) {
        let remote = self.remote;
        let Some(permit) = self.wait(entry, &limits).await else {
            return limits.refused_at_limit(remote);
        };
        let client = Inner {
            remote,
            peer: None,
            // Also over loopback, because a proxy on this machine may pass strangers on.
            needs_credential: self.policy.encryption == Encryption::Required,
            is_encrypted: false,
            permit,
            holders: limits.holders.clone(),
            watchers: limits.watchers.clone(),
            is_authenticated: AtomicBool::new(false),
        };
        self.answer(service, client, &limits).await;
    }

    /// Waits for a permit at most as long as an idle connection may stay.
    async fn wait(&self, entry: Entry, limits: &Limits) -> Option<FairPermit> {
        let waiting = match entry {
            Entry::Served(permit) => return Some(permit),
            Entry::Waiting(waiting) => waiting,
        };
        let mut stopped = self.stopped.clone();
        let permit = limits.strangers.acquire(self.remote.ip().into());
        tokio::select! {
            biased;
            permit = timeout(self.policy.headers, permit) => permit.ok(),
            () = waiting.revoked() => None,
            _ = stopped.wait_for(|stopped| *stopped) => None,
        }
    }

    /// Waits for the first byte, performs the TLS handshake if the client begins one, and answers requests.
    async fn answer(mut self, service: Arc<dyn Connect>, mut client: Inner, limits: &Limits) {
        let encryption = self.policy.encryption;
        let begin = match encryption {
            Encryption::None => Begin::Plain,
            Encryption::Optional | Encryption::Required => self.begin(&client.permit).await,
        };
        let begins_tls = match begin {
            Begin::Plain => false,
            Begin::Tls => true,
            Begin::Nothing => return,
            Begin::Replaced => return limits.refused(self.remote, "replaced", IDLE),
        };
        // Silent connections are replaced first.
        client.permit.set_idle(encryption == Encryption::None);
        let mut stream: Box<dyn ByteStream> = Box::new(self.stream);
        let mut refusal = None;
        let mut refused = pending().boxed();
        if begins_tls {
            let accepting = accept_tls(&*service, stream, self.remote);
            let accepted = tokio::select! {
                biased;
                accepted = accepting => accepted,
                () = client.permit.revoked() => return limits.refused(self.remote, "replaced", IDLE),
            };
            let accepted = match accepted {
                Ok(accepted) => accepted,
                Err(error) => return limits.refused(self.remote, "tls", &error.to_string()),
            };
            stream = accepted.stream;
            client.is_encrypted = true;
            match accepted.client {
                TlsClientState::Anonymous => {}
                TlsClientState::Authenticated { peer, refused: ended } => {
                    (client.peer, refused) = (Some(peer), ended);
                }
                TlsClientState::Refused(cause) => refusal = Some(certificate_refused(cause)),
            }
        } else if encryption == Encryption::Required && !self.remote.ip().to_canonical().is_loopback() {
            refusal = Some(tls_required());
        }
        let open = Connection::new(client);
        let accepted = Accepted {
            stream,
            headers: self.policy.headers,
            stopped: self.stopped,
            connection: open.clone(),
        };
        let answering = match refusal {
            None => service.connect(accepted),
            Some(refusal) => refuse(accepted, refusal),
        };
        tokio::select! {
            biased;
            () = answering => {}
            () = open.0.permit.revoked() => limits.refused(open.remote(), "replaced", IDLE),
            cause = refused => limits.refused(open.remote(), "certificate", &cause),
        }
    }

    /// Waits for the first byte of the client.
    async fn begin(&mut self, permit: &FairPermit) -> Begin {
        let mut first = [0];
        tokio::select! {
            biased;
            peeked = timeout(self.policy.headers, self.stream.peek(&mut first)) => match peeked {
                Ok(Ok(1)) if first == [TLS_HANDSHAKE] => Begin::Tls,
                Ok(Ok(1)) => Begin::Plain,
                Ok(_) | Err(_) => Begin::Nothing,
            },
            () = permit.revoked() => Begin::Replaced,
            _ = self.stopped.wait_for(|stopped| *stopped) => Begin::Nothing,
        }
    }
}

/// First byte of a connection.
enum Begin {
    Plain,
    Tls,
    /// Nothing in time, or before the connection or the server ended.
    Nothing,
    /// Nothing, and a newcomer has taken the place of the connection.
    Replaced,
}

/// Performs the TLS handshake. Waits for a node that is starting, whose certificate may not exist yet.
async fn accept_tls(
    service: &dyn Connect,
    stream: Box<dyn ByteStream>,
    remote: SocketAddr,
) -> io::Result<TlsAccepted> {
    timeout(TLS_HANDSHAKE_TIMEOUT, service.started()).await?;
    let tls = service.tls_server().ok_or(io::ErrorKind::Unsupported)?;
    tls.accept(stream, remote).await
}

/// Answers every request with `refusal`.
fn refuse(accepted: Accepted, refusal: ApiError) -> BoxFuture<'static, ()> {
    let service = service_fn(move |_| ready(Ok(refusal.clone().into_response())));
    Box::pin(connection(accepted, service))
}

fn tls_required() -> ApiError {
    ApiError::new(
        codes::TLS_REQUIRED,
        "this address accepts plain HTTP only over loopback",
        "use https:// with the cluster's ca.pem, as docs/operating/admin-api.md shows",
    )
    .with(CONNECTION, HeaderValue::from_static("close"))
}

/// Answer to the holder of a certificate that is revoked, or of a removed member.
fn certificate_refused(cause: String) -> ApiError {
    let remedy = "use another certificate, as `rivven-node cert issue --operator NAME` makes it";
    ApiError::new(codes::CERTIFICATE_REFUSED, cause, remedy)
        .with(CONNECTION, HeaderValue::from_static("close"))
}

/// Serves the requests of a connection.
pub(crate) async fn connection<T, S>(accepted: Accepted<T>, service: S)
where
    T: ByteStream,
    S: Service<Request<IncomingBody>, Response = Response<Body>, Error = Infallible>,
{
    let Accepted {
        stream,
        headers,
        mut stopped,
        connection: open,
    } = accepted;
    let remote = open.remote();
    let service = service_fn(|mut request: Request<IncomingBody>| {
        open.0.permit.set_idle(false);
        let busy = Busy(open.clone());
        request.extensions_mut().insert(remote);
        request.extensions_mut().insert(open.clone());
        let answering = service.call(request);
        async move {
            let response = answering.await?.map(|body| {
                BusyBody {
                    body: FailIfCutOff(body),
                    _busy: busy,
                }
                .boxed_unsync()
            });
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(headers)
        .max_buf_size(MAX_HEADER_BYTES)
        .max_headers(MAX_HEADERS)
        .serve_connection(TokioIo::new(WriteTimeout::new(stream)), service);
    let mut connection = pin!(connection);
    let stopped = async {
        // An error means that the server was dropped, which also ends the connection.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    };
    let result = tokio::select! {
        biased;
        result = connection.as_mut() => result,
        () = stopped => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%remote, %error, "connection ended");
    }
}

/// Marks a connection as idle again when its answer is complete.
struct Busy(Connection);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.0.permit.set_idle(true);
    }
}

/// Body of an answer, during which the connection is busy.
struct BusyBody {
    body: FailIfCutOff,
    _busy: Busy,
}

impl HttpBody for BusyBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
