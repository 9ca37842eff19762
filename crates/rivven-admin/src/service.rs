//! Admin API as a service over [`Cluster`].

mod admitted;

use std::{
    convert::Infallible,
    future::Future,
    io,
    path::PathBuf,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::{StreamExt as _, future::BoxFuture, stream};
use http_body_util::{
    BodyExt as _, BodyStream, LengthLimitError, Limited, StreamBody, combinators::UnsyncBoxBody,
};
use hyper::{
    Method, Request, Response,
    body::{Body as HttpBody, Frame},
    header::{CONNECTION, CONTENT_RANGE, HeaderValue, VARY},
    service::Service,
};
use rivven_cluster::{
    AnonymousAccess, Cluster, identity::Rights, monitoring::TraceContext, transport::TlsServer,
};
use rivven_types::codes;
use tokio::{net::TcpListener, sync::Semaphore, time::sleep};

use crate::{
    MetricsRecorder,
    access::{
        admin_token::AdminToken,
        check::{AccessCheck, Invalid, Sender, await_new_token, name_of},
        founding,
        host_check::{host_not_allowed, names_unknown_host},
        permission::Permission,
        proof, site_check,
    },
    audit::{self, Asked, Audited},
    conditions::{self, Conditions, Revisions},
    error::{Answer, ApiError, Body, EVENT_STREAM, JSON, has_type, without_body},
    handlers::{Api, Call, listing, snapshot::MAX_BACKUPS, watch},
    health::HealthService,
    pieces::FailIfCutOff,
    query::{bad_parameter, refuse_parameters_in},
    routing::{self, Found},
    server::{self, Accepted, BODY_TIMEOUT, Connect, Connection, ConnectionPolicy, FileBudget},
};

/// Maximum size of a request body: 1 MiB, the largest value of the key-value store.
pub const MAX_BODY_BYTES: usize = 1 << 20;

/// Header with the trace context of a request ("Trace Context", section 3.2).
const TRACEPARENT: &str = "traceparent";

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Settings of the admin API.
#[derive(Clone, Debug)]
pub struct AdminOptions {
    /// Token of this node, which allows every request.
    pub token: AdminToken,
    /// Host names that a request without a credential may address, in addition to IP addresses and `localhost`:
    /// those of `advertise_address`.
    pub host_names: Vec<String>,
    /// Recorder whose metrics `GET /metrics` returns, in addition to the state of the node.
    pub metrics: Option<MetricsRecorder>,
}

/// Admin API of a node: a service of [`hyper`] and of tower, to run on its own or to mount in an existing server.
///
/// Any node answers any request. Success means that a change is durable on a quorum. Status 503 means that nothing
/// changed; status 504 with code `unknown-outcome` means that the change may have taken effect.
#[derive(Clone, Debug)]
pub struct AdminService(pub(crate) Arc<Api>);

impl AdminService {
    /// Creates the API of `cluster`'s node.
    #[must_use]
    pub fn new(cluster: Cluster, options: AdminOptions) -> Self {
        let AdminOptions {
            token,
            host_names,
            metrics,
        } = options;
        let max_watches = FileBudget::of_process().watches;
        Self(Arc::new(Api {
            #[cfg(feature = "streams")]
            workers: crate::handlers::workers::Workers::new(cluster.tasks()),
            admission: cluster.router().admission().clone(),
            access: AccessCheck::new(token, cluster.anonymous_access()),
            cluster,
            host_names,
            metrics,
            watches: watch::limit(max_watches),
            max_watches,
            status_watches: watch::limit(watch::MAX_STATUS_WATCHES),
            change_texts: Arc::default(),
            watched_maps: Default::default(),
            listings: listing::limit(),
            backups: Arc::new(Semaphore::new(MAX_BACKUPS)),

            #[cfg(feature = "streams")]
            producers: Default::default(),
        }))
    }

    /// Names the token file `path` in refusals of requests without a valid token. The file's owner and mode decide
    /// who can read it.
    #[must_use]
    pub fn with_token_file(self, path: PathBuf) -> Self {
        self.0.access.name_file(path);
        self
    }

    /// Sets what requests without a token or certificate may do. Default: the node's setting `admin.anonymous`.
    #[must_use]
    pub fn with_anonymous_access(self, access: AnonymousAccess) -> Self {
        self.0.access.allow_anonymous(access);
        self
    }

    /// Replaces the admin token. The previous one is refused from then on.
    pub fn replace_token(&self, token: AdminToken) {
        self.0.access.replace(token);
    }

    /// Serves on `listener` until `stop` resolves, then completes pending requests. Accepts plain HTTP, and TLS from
    /// clients that begin with it.
    pub async fn serve(self, listener: TcpListener, stop: impl Future<Output = ()>) {
        server::serve(listener, Arc::new(self), ConnectionPolicy::ADMIN, stop).await;
    }

    /// [`Self::serve`] for a `listener` that other machines reach: they must use TLS, and plain HTTP is accepted only
    /// over loopback. Requests need a certificate or a token, except those to the health endpoints.
    pub async fn serve_tls(self, listener: TcpListener, stop: impl Future<Output = ()>) {
        server::serve(listener, Arc::new(self), ConnectionPolicy::ADMIN_TLS, stop).await;
    }

    /// Answers one request. Calls to other nodes belong to the trace in the header `traceparent` if it is sampled
    /// ([`TraceContext`]).
    ///
    /// Cancel safety: a change may take effect although its future is dropped.
    pub async fn handle<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: HttpBody,
        B::Error: Into<BoxError>,
    {
        let trace = request
            .headers()
            .get(TRACEPARENT)
            .and_then(|value| value.to_str().ok());
        let trace = trace.and_then(TraceContext::from_traceparent);
        let is_head = *request.method() == Method::HEAD;
        let challenge = request.headers().get(proof::CHALLENGE_HEADER).cloned();
        let answering = answer(&self.0, request);
        let answer = match trace {
            Some(trace) => trace.scope(answering).await,
            None => answering.await,
        };
        let mut response = founding::named(&self.0.cluster, answer.unwrap_or_else(ApiError::into_response));
        if let Some(challenge) = challenge
            && let Some(proof) = proof::answer(&self.0.cluster, &self.0.access, &challenge).await
        {
            response.headers_mut().insert(proof::PROOF_HEADER, proof);
        }
        if is_head { without_body(response) } else { response }
    }
}

impl HealthService {
    /// Lets the tokens and settings of `admin` decide who may read the metrics. By default, anyone may.
    #[must_use]
    pub fn with_access_of(mut self, admin: &AdminService) -> Self {
        self.admin = Some(Arc::clone(&admin.0));
        self
    }
}

impl Connect for AdminService {
    fn connect(&self, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(server::connection(accepted, self.clone()))
    }

    fn tls_server(&self) -> Option<TlsServer> {
        self.0.cluster.tls_server()
    }
}

impl<B> Service<Request<B>> for AdminService
where
    B: HttpBody + Send + 'static,
    B::Data: Send,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn call(&self, request: Request<B>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move { Ok(service.handle(request).await) })
    }
}

/// Always ready: requests wait for their permits themselves. The body of a listing that is cut off ends with an error.
impl<B> tower_service::Service<Request<B>> for AdminService
where
    B: HttpBody + Send + 'static,
    B::Data: Send,
    B::Error: Into<BoxError>,
{
    type Response = Response<UnsyncBoxBody<Bytes, io::Error>>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move {
            let response = service.handle(request).await;
            Ok(response.map(|body| FailIfCutOff(body).boxed_unsync()))
        })
    }
}

/// Answers a request, and records it if it changes something or is denied.
async fn answer<B>(api: &Arc<Api>, request: Request<B>) -> Answer
where
    B: HttpBody,
    B::Error: Into<BoxError>,
{
    let find = |secret: &_| api.cluster.check_api_token(secret);
    let (head, body) = request.into_parts();
    await_new_token(&head.headers, find).await;
    let request = Request::from_parts(head, body);
    let sender = api.access.identify(&request, find);
    let asked = Asked::of(&request, name_of(&sender));
    let begin_entry = || Audited::of(&asked, api.cluster.audit());
    let is_plain_read = asked.is_plain_read();
    let mut audited = if is_plain_read { None } else { begin_entry() };
    let answer = answer_unrecorded(api, (request, sender), audited.as_mut()).await;
    if is_plain_read && audit::is_denied(&answer) {
        audited = begin_entry();
    }
    if let Some(audited) = audited {
        audited.answered(&answer);
    }
    answer
}

async fn answer_unrecorded<B>(
    api: &Arc<Api>,
    (request, sender): (Request<B>, Result<Sender, Invalid>),
    mut audited: Option<&mut Audited>,
) -> Answer
where
    B: HttpBody,
    B::Error: Into<BoxError>,
{
    let is_unknown_host = names_unknown_host(&request, &api.host_names)?;
    let uri = request.uri();
    let headers = request.headers();
    let found = match routing::find(request.method(), uri, headers) {
        Ok(found) => found,
        Err(error) => {
            // A missing credential is reported before a wrong parameter, but not to a page of an unknown host.
            if sender.is_err()
                && !is_unknown_host
                && let Some(needs) = routing::declared_permission(request.method(), uri.path())
            {
                api.access.check(&request, sender, (needs, ""))?;
            }
            return Err(error);
        }
    };
    let Found { route, rules, .. } = &found;
    // A web page knows no token, so the holder of one may use any name, such as that of a load balancer.
    if is_unknown_host && rules.needs != Permission::Open && !sender.as_ref().is_ok_and(Sender::has_token) {
        return Err(host_not_allowed());
    }
    if let Some(audited) = &mut audited {
        audited.record = Some(rules.record.clone());
    }
    let needed = (rules.needs, rules.keys.as_str());
    let sender = api.access.check(&request, sender, needed)?;
    founding::check(&api.cluster, headers)?;
    let connection = request.extensions().get::<Connection>().cloned();
    if let Some(connection) = &connection {
        if rules.needs.acts() {
            site_check::check_site(connection, headers)?;
        }
        if let Some(principal) = &sender.principal {
            connection.authenticated(&principal.name);
        }
    }
    // A request without a credential gets here only where the setting `admin.anonymous` lets it read all keys.
    let rights = sender.principal.clone().map_or(Rights::MEMBER, Rights::of);
    let caller = rights.name().to_owned();
    let waits = rules.waits;
    // Contenders must not use up the connections with which a holder renews or releases its lock.
    let waiting = connection.as_ref().filter(|_| waits);
    let waiting = waiting.inspect(|connection| connection.watches(caller.clone()));
    // Admission charges the answers of services, against a rate of their own.
    let reads_keys = rules.needs.is_about_keys() && !route.cost.is_service();
    let is_charged = reads_keys && sender.principal.is_some() && request.method() != Method::HEAD;
    let varies = route.offers_events();
    let needs = rules.needs;
    let mut answer = respond(api, request, found, rights, audited).await;
    // A long poll must not show what was written after its token has ended.
    if let Some(token) = sender
        .token
        .as_ref()
        .filter(|_| waits && needs == Permission::ReadKeys)
    {
        let token = api.cluster.check_api_token(token);
        answer = api.access.check_again(token, needs).and(answer);
    }
    // Further requests on the connection of a watch would escape the limits of other connections.
    let has_credential = sender.principal.is_some();
    let is_watch = waiting.is_some_and(|connection| !(has_credential && connection.end_watch(&caller)));
    let close = HeaderValue::from_static("close");
    let mut response = answer.map_err(|error| match is_watch {
        true => error.with(CONNECTION, close.clone()),
        false => error,
    })?;
    if varies {
        response
            .headers_mut()
            .insert(VARY, HeaderValue::from_static("accept"));
    }
    if is_charged {
        response = charged(&api.cluster, caller.clone(), response);
    }
    if let Some(connection) = connection.filter(|_| is_watch || has_type(&response, EVENT_STREAM)) {
        if !is_watch {
            connection.watches(caller);
        }
        response.headers_mut().insert(CONNECTION, close);
    }
    Ok(match sender.token {
        // A listing shows the state of the time at which the token was valid.
        Some(token) if !has_type(&response, JSON) => until(api.cluster.api_token_ended(&token), response),
        _ => response,
    })
}

/// Counts the bytes of an answer against the rate of `client`, whose next requests wait for them. A watch needs no next
/// request, so it waits itself.
fn charged(cluster: &Cluster, client: String, response: Response<Body>) -> Response<Body> {
    if let Some(bytes) = response.body().size_hint().exact() {
        let _ = cluster.charge_answer(&client, usize::try_from(bytes).unwrap_or(usize::MAX));
        return response;
    }
    let node = cluster.downgrade();
    let is_watch = has_type(&response, EVENT_STREAM);
    response.map(|body| {
        let state = (body, node, client, Duration::ZERO);
        let frames = stream::unfold(state, move |(mut body, node, client, pause)| async move {
            if is_watch && !pause.is_zero() {
                sleep(pause).await;
            }
            let frame = body.frame().await?;
            let bytes = frame
                .as_ref()
                .ok()
                .and_then(Frame::data_ref)
                .map_or(0, Bytes::len);
            let pause = node.upgrade().map(|node| node.charge_answer(&client, bytes));
            Some((frame, (body, node, client, pause.unwrap_or_default())))
        });
        StreamBody::new(frames.fuse()).boxed_unsync()
    })
}

/// Ends a streamed answer, such as a watch, as soon as `ended` resolves.
fn until(ended: impl Future<Output = ()> + Send + 'static, response: Response<Body>) -> Response<Body> {
    response.map(|body| {
        if body.size_hint().exact().is_some() {
            return body;
        }
        let frames = BodyStream::new(body).take_until(ended);
        StreamBody::new(frames).boxed_unsync()
    })
}

/// Runs the handler of a request that may be served.
async fn respond<B>(
    api: &Arc<Api>,
    request: Request<B>,
    Found {
        route,
        rules,
        limit,
        run,
    }: Found,
    rights: Rights,
    audited: Option<&mut Audited>,
) -> Answer
where
    B: HttpBody,
    B::Error: Into<BoxError>,
{
    let (head, body) = request.into_parts();
    let is_read = matches!(head.method, Method::GET | Method::HEAD);
    // A body of unknown length may have the largest one.
    let announced = body.size_hint().upper().and_then(|len| usize::try_from(len).ok());
    let body_len = match is_read {
        true => 0,
        false => announced.map_or(MAX_BODY_BYTES, |len| len.min(MAX_BODY_BYTES)),
    };
    let _memory = api
        .admission
        .take_request(&rights, route.cost, body_len, admitted::deadline(limit.timeout()))
        .await?;
    let mut call = Call {
        api: Arc::clone(api),
        rights,
        headers: Arc::new(head.headers),
        follows: rules.follows,
        timeout: limit.timeout(),
        has_default_timeout: limit.is_default(),
        revisions: Revisions::any(),
        record: rules.record,
    };
    let no_quorum = || api.cluster.no_quorum();
    if is_read {
        return limit.enforce(no_quorum, admitted::read(&call, route, &run)).await;
    }
    // The fragment would replace the whole value (RFC 9110, section 14.5).
    if call.headers.contains_key(CONTENT_RANGE) {
        return Err(bad_parameter(
            "Content-Range is not supported, because a value is written whole",
        ));
    }
    call.revisions = Conditions::of(&call.headers)?.revisions();
    if !route.changes_key() {
        conditions::refuse_unless_met(&call.revisions)?;
    }
    let mut body = read_body(body).await?;
    if !route.takes_body {
        refuse_parameters_in(&std::mem::take(&mut body))?;
    }
    if let Some(audited) = audited {
        audited.take_body(&body, &api.cluster);
    }
    let writing = admitted::write(&call, route.cost, &run, body);
    limit.enforce(no_quorum, writing).await
}

/// Reads the whole body, within the limits of size and time.
async fn read_body<B>(body: B) -> Result<Bytes, ApiError>
where
    B: HttpBody,
    B::Error: Into<BoxError>,
{
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let reading = async move {
        let mut body = pin!(Limited::new(body, MAX_BODY_BYTES));
        let mut bytes = BytesMut::with_capacity(announced.min(MAX_BODY_BYTES));
        // Each frame is dropped at once, so that the connection reads the next one into the same buffer.
        while let Some(frame) = body.frame().await {
            if let Ok(data) = frame?.into_data() {
                bytes.put(data);
            }
        }
        Ok::<_, BoxError>(bytes.freeze())
    };
    match tokio::time::timeout(BODY_TIMEOUT, reading).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(ApiError::too_large(MAX_BODY_BYTES)),
        Ok(Err(error)) => Err(ApiError::new(
            codes::BODY_NOT_READ,
            format!("the request body is incomplete: {error}"),
            "send the request again",
        )),
        Err(_) => Err(ApiError::new(
            codes::BODY_TOO_SLOW,
            format!("the request body did not arrive within {BODY_TIMEOUT:?}"),
            "send the request again",
        )),
    }
}
