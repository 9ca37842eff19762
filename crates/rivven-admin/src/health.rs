//! Health endpoints `livez` and `readyz`, and `metrics`.

use std::{
    convert::Infallible,
    fmt::Write as _,
    future::{Future, Ready, ready},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use hyper::{Method, Request, Response, StatusCode, body::Body as HttpBody, service::Service};
use rivven_cluster::{Check, Cluster, Consistency, Kv};
use rivven_types::codes;
use tokio::{net::TcpListener, time::timeout};

use crate::{
    MetricsRecorder,
    access::permission::Permission,
    api::schema::Raw,
    error::{Answer, ApiError, Body, PROMETHEUS, TEXT, plain, without_body},
    handlers::{Api, Call, operation::operation},
    metrics,
    server::{self, Accepted, Connect, ConnectionPolicy},
};

/// Start of the line of a failed check in the answer of `livez` or `readyz`. Commands of other releases count these
/// lines to choose the fittest node, so the mark must not change.
pub const FAILED_CHECK_MARK: &str = "[-]";

/// Header that makes `/readyz` of the admin API ask a quorum.
const CONFIRM: &str = "rivven-confirm";

/// Time limit for the answer of that quorum. It outlasts an election, or a healthy follower would look no better than
/// its leader that was just cut off.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// Valid request to the health endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HealthRoute {
    /// All liveness checks, or one of them.
    Livez(Option<String>),
    /// All readiness checks, or one of them.
    Readyz(Option<String>),
    Metrics,
}

impl HealthRoute {
    pub(crate) fn find(path: &str) -> Option<Self> {
        let path = path.trim_start_matches('/');
        let (endpoint, check) = path.split_once('/').unwrap_or((path, ""));
        let check = Some(check.to_owned()).filter(|check| !check.is_empty());
        match (endpoint, check) {
            ("livez", check) => Some(Self::Livez(check)),
            ("readyz", check) => Some(Self::Readyz(check)),
            ("metrics", None) => Some(Self::Metrics),
            _ => None,
        }
    }

    pub(crate) fn parse(method: &Method, path: &str) -> Result<Self, ApiError> {
        let route = Self::find(path).ok_or_else(ApiError::unknown_path)?;
        match *method {
            Method::GET | Method::HEAD => Ok(route),
            _ => Err(ApiError::method_not_allowed("GET, HEAD")),
        }
    }
}

/// Health endpoints of a node, without the admin API: safe to expose to other machines.
///
/// Liveness does not depend on a quorum, because restarting a node does not bring its peers back.
#[derive(Clone, Debug)]
pub struct HealthService {
    cluster: Cluster,
    metrics: Option<MetricsRecorder>,
    /// Admin API that decides who may read the metrics; `None` if anyone may.
    pub(crate) admin: Option<Arc<Api>>,
}

impl HealthService {
    /// Creates the health endpoints of `cluster`'s node.
    #[must_use]
    pub const fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            metrics: None,
            admin: None,
        }
    }

    /// Adds the metrics of `recorder` to the state of the node.
    #[must_use]
    pub fn with_metrics(mut self, recorder: MetricsRecorder) -> Self {
        self.metrics = Some(recorder);
        self
    }

    /// Answers one request. Bodies are not read.
    #[must_use]
    pub fn handle<B>(&self, request: &Request<B>) -> Response<Body> {
        let response = match HealthRoute::parse(request.method(), request.uri().path()) {
            Ok(route) => match self.check(request, &route) {
                Ok(()) => answer(&self.cluster, self.metrics.as_ref(), &route),
                Err(error) => error.into_response(),
            },
            Err(error) => error.into_response(),
        };
        let response = crate::access::founding::named(&self.cluster, response);
        if *request.method() == Method::HEAD {
            without_body(response)
        } else {
            response
        }
    }

    fn check<B>(&self, request: &Request<B>, route: &HealthRoute) -> Result<(), ApiError> {
        let admin = self.admin.as_ref().filter(|_| *route == HealthRoute::Metrics);
        let Some(api) = admin else {
            return Ok(());
        };
        let find = |secret: &_| self.cluster.check_api_token(secret);
        let sender = api.access.identify(request, find);
        api.access
            .check(request, sender, (Permission::Metrics, ""))
            .map(drop)
    }

    /// Serves on `listener` until `stop` resolves.
    pub async fn serve(self, listener: TcpListener, stop: impl Future<Output = ()>) {
        server::serve(listener, Arc::new(self), ConnectionPolicy::HEALTH, stop).await;
    }
}

impl Connect for HealthService {
    fn connect(&self, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(server::connection(accepted, self.clone()))
    }
}

impl<B: HttpBody> Service<Request<B>> for HealthService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn call(&self, request: Request<B>) -> Self::Future {
        ready(Ok(self.handle(&request)))
    }
}

impl<B> tower_service::Service<Request<B>> for HealthService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        ready(Ok(self.handle(&request)))
    }
}

operation! {
    /// Check that the node needs no restart.
    Livez
    GET "/livez" -> Raw as TEXT;
    tag: Monitoring, needs: Open, cost: CORE_READ;
    respond: |_, call| serve(HealthRoute::Livez(None), call)
}

operation! {
    /// Run one of the liveness checks.
    LivezCheck {
        /// Name of the check.
        check: String,
    }
    GET "/livez/{*check}" -> Raw as TEXT;
    tag: Monitoring, needs: Open, cost: CORE_READ;
    respond: |request, call| serve(HealthRoute::Livez(Some(request.check)), call)
}

operation! {
    /// Check that the node can serve requests.
    Readyz
    GET "/readyz" -> Raw as TEXT;
    tag: Monitoring, needs: Open, cost: CORE_READ;
    respond: readyz
}

operation! {
    /// Run one of the readiness checks.
    ReadyzCheck {
        /// Name of the check.
        check: String,
    }
    GET "/readyz/{*check}" -> Raw as TEXT;
    tag: Monitoring, needs: Open, cost: CORE_READ;
    respond: |request, call| serve(HealthRoute::Readyz(Some(request.check)), call)
}

operation! {
    /// Read the metrics of the node in the Prometheus text format.
    Metrics
    GET "/metrics" -> Raw as PROMETHEUS;
    tag: Monitoring, needs: Metrics, cost: CORE_READ;
    respond: |_, call| serve(HealthRoute::Metrics, call)
}

async fn readyz(_: Readyz, call: Call) -> Answer {
    match call.headers.contains_key(CONFIRM) {
        true => Ok(confirmed(&call.kv(), &call.cluster).await),
        false => serve(HealthRoute::Readyz(None), call).await,
    }
}

fn serve(route: HealthRoute, call: Call) -> Ready<Answer> {
    ready(Ok(answer(&call.cluster, call.metrics.as_ref(), &route)))
}

fn answer(cluster: &Cluster, recorder: Option<&MetricsRecorder>, route: &HealthRoute) -> Response<Body> {
    match route {
        HealthRoute::Livez(name) => checks("livez", &cluster.liveness(), name.as_deref()),
        HealthRoute::Readyz(name) => checks("readyz", &cluster.readiness(), name.as_deref()),
        HealthRoute::Metrics => {
            let counted = recorder
                .map(MetricsRecorder::render_without_node)
                .unwrap_or_default();
            plain(
                StatusCode::OK,
                PROMETHEUS,
                metrics::node::render(cluster) + &counted,
            )
        }
    }
}

/// Readiness that a quorum has confirmed. Without that, a node stays ready for some seconds after it was cut off, so
/// that an election does not take it out of service.
async fn confirmed(kv: &Kv, cluster: &Cluster) -> Response<Body> {
    let mut all = cluster.readiness();
    if all.iter().all(|check| check.ok) {
        let read = timeout(CONFIRM_TIMEOUT, kv.get("readyz", Consistency::Linearizable)).await;
        let ok = matches!(read, Ok(Ok(_)));
        let verb = if ok { "has confirmed" } else { "did not confirm" };
        all.push(Check {
            name: "quorum",
            ok,
            detail: format!("a quorum {verb} a read within {CONFIRM_TIMEOUT:?}"),
        });
    }
    checks("readyz", &all, None)
}

/// Result of the checks in the format of Kubernetes and etcd: one line per check, and status 503 if one fails.
pub(crate) fn checks(endpoint: &str, checks: &[Check], name: Option<&str>) -> Response<Body> {
    let asked: Vec<&Check> = checks
        .iter()
        .filter(|check| name.is_none_or(|name| check.name == name))
        .collect();
    if let Some(name) = name.filter(|_| asked.is_empty()) {
        let known: Vec<_> = checks.iter().map(|check| check.name).collect();
        return ApiError::new(
            codes::UNKNOWN_CHECK,
            format!("{endpoint} has no check `{}`", name.escape_default()),
            format!("use one of: {}", known.join(", ")),
        )
        .into_response();
    }
    let healthy = asked.iter().all(|check| check.ok);
    let mut text = String::new();
    for check in asked {
        let (mark, word) = if check.ok {
            ("[+]", "ok")
        } else {
            (FAILED_CHECK_MARK, "failed")
        };
        // Writing to a String cannot fail.
        let _ = write!(text, "{mark}{} {word}", check.name);
        let _ = match check.detail.as_str() {
            "" => writeln!(text),
            detail => writeln!(text, ": {detail}"),
        };
    }
    let _ = writeln!(
        text,
        "{endpoint} check {}",
        if healthy { "passed" } else { "failed" }
    );
    let status = if healthy {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    plain(status, TEXT, text)
}
