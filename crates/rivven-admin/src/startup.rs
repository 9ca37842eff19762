//! Server of a process whose node is still starting.

use std::{
    convert::Infallible,
    future::{Future, ready},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use hyper::{Request, Response, StatusCode, body::Incoming, service::Service};
use rivven_cluster::{Check, transport::TlsServer};
use rivven_types::codes;
use tokio::{net::TcpListener, sync::SetOnce};

use crate::{
    AdminService, HealthService, MetricsRecorder,
    error::{ApiError, Body, PROMETHEUS, plain},
    health::{HealthRoute, checks},
    server::{self, Accepted, Connect, ConnectionPolicy},
};

/// Server for the admin API and the health endpoints from the start of the process, before the node has started.
///
/// Starting a node can take long, because a large log is checked and repaired. Until [`Self::finish`], `/livez`
/// passes, so that no supervisor ends the process; `/readyz` fails with the reason; `/metrics` returns the metrics so
/// far; and the rest of the admin API answers 503 `node-starting`.
///
/// Clones share their state.
#[derive(Clone, Debug)]
pub struct Startup(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// Current activity of the node, for error messages.
    activity: String,
    metrics: Option<MetricsRecorder>,
    services: SetOnce<(AdminService, HealthService)>,
}

impl Startup {
    /// Creates the server of a node that is busy with `activity`, such as "it opens its log".
    #[must_use]
    pub fn new(activity: impl Into<String>, metrics: Option<MetricsRecorder>) -> Self {
        Self(Arc::new(Inner {
            activity: activity.into(),
            metrics,
            services: SetOnce::new(),
        }))
    }

    /// Passes all further requests to the services of the node, including requests on open connections. Only the
    /// first call has an effect.
    pub fn finish(&self, admin: AdminService, health: HealthService) {
        let _ = self.0.services.set((admin, health));
    }

    /// The admin API of the node, once it has started.
    #[must_use]
    pub fn admin(&self) -> Option<&AdminService> {
        self.0.services.get().map(|(admin, _)| admin)
    }

    /// Serves the admin API on `listener` until `stop` resolves, then completes pending requests. Accepts plain HTTP,
    /// and TLS from clients that begin with it.
    pub async fn serve_admin(self, listener: TcpListener, stop: impl Future<Output = ()>) {
        server::serve(listener, self.endpoint(true), ConnectionPolicy::ADMIN, stop).await;
    }

    /// [`Self::serve_admin`] for a `listener` that other machines reach, see [`AdminService::serve_tls`].
    pub async fn serve_admin_tls(self, listener: TcpListener, stop: impl Future<Output = ()>) {
        server::serve(listener, self.endpoint(true), ConnectionPolicy::ADMIN_TLS, stop).await;
    }

    /// Serves the health endpoints on `listener` until `stop` resolves.
    pub async fn serve_health(self, listener: TcpListener, stop: impl Future<Output = ()>) {
        server::serve(listener, self.endpoint(false), ConnectionPolicy::HEALTH, stop).await;
    }

    fn endpoint(self, is_admin: bool) -> Arc<Endpoint> {
        Arc::new(Endpoint {
            startup: self,
            is_admin,
        })
    }

    fn answer<B>(&self, request: &Request<B>, is_admin: bool) -> Response<Body> {
        let Inner {
            activity, metrics, ..
        } = &*self.0;
        let check = |ok| Check {
            name: "started",
            ok,
            detail: format!("the node is starting: {activity}"),
        };
        match HealthRoute::parse(request.method(), request.uri().path()) {
            // The name of a check is ignored, because a starting node has no checks of its own.
            Ok(HealthRoute::Livez(_)) => checks("livez", &[check(true)], None),
            Ok(HealthRoute::Readyz(_)) => checks("readyz", &[check(false)], None),
            Ok(HealthRoute::Metrics) => {
                let counted = metrics.as_ref().map(MetricsRecorder::render);
                plain(StatusCode::OK, PROMETHEUS, counted.unwrap_or_default())
            }
            Err(error) if is_admin && error.explanation.code == codes::UNKNOWN_PATH => ApiError::new(
                codes::NODE_STARTING,
                check(false).detail,
                "wait until /readyz passes and repeat, or ask another node",
            )
            .into_response(),
            Err(error) => error.into_response(),
        }
    }
}

/// Service for one of the two addresses.
#[derive(Clone, Debug)]
struct Endpoint {
    startup: Startup,
    is_admin: bool,
}

impl Service<Request<Incoming>> for Endpoint {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        match self.startup.0.services.get() {
            Some((admin, _)) if self.is_admin => admin.call(request),
            Some((_, health)) => Box::pin(health.call(request)),
            None => Box::pin(ready(Ok(self.startup.answer(&request, self.is_admin)))),
        }
    }
}

impl Connect for Endpoint {
    fn connect(&self, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(server::connection(accepted, self.clone()))
    }

    fn started(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.startup.0.services.wait().await;
        })
    }

    fn tls_server(&self) -> Option<TlsServer> {
        self.startup.admin()?.tls_server()
    }
}

#[cfg(test)]
mod tests {
    use hyper::{Method, header::ALLOW};

    use super::*;

    #[test]
    fn a_process_lives_and_is_not_ready_before_its_node_has_started() {
        let startup = Startup::new("it opens its log", None);
        let ask = |method: Method, path: &str, is_admin| {
            let request = Request::builder().method(method).uri(path).body(()).unwrap();
            startup.answer(&request, is_admin)
        };
        for (path, health, admin) in [
            ("/livez", 200, 200),
            ("/livez/raft_running", 200, 200),
            ("/readyz", 503, 503),
            ("/readyz/raft_leader", 503, 503),
            ("/metrics", 200, 200),
            ("/v1/status", 404, 503),
        ] {
            assert_eq!(ask(Method::GET, path, false).status().as_u16(), health, "{path}");
            assert_eq!(ask(Method::HEAD, path, true).status().as_u16(), admin, "{path}");
        }
        let refused = ask(Method::POST, "/livez", false);
        assert_eq!(refused.headers()[ALLOW], "GET, HEAD");
    }
}
