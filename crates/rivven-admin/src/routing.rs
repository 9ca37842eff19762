//! Endpoints of the admin API, and the choice of the one that serves a request.

mod costs;
pub(crate) mod endpoint;
pub mod endpoints;
pub(crate) mod openapi;
pub(crate) mod route;
mod schema;
mod tags;

use std::borrow::Cow;

use hyper::{HeaderMap, Method};
use rivven_cluster::identity::Rights;

use self::{endpoints::ROUTES, route::Route};
use crate::{
    access::permission::Permission,
    error::ApiError,
    handlers::{Params, Rules, Run},
    health::HealthRoute,
    query::Query,
};

/// Methods that the API uses, in the order of the header `Allow`.
const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];

/// Finds the endpoint of a request and checks its parameters. HEAD is served wherever GET is (RFC 9110, section 9.1).
pub(crate) fn find(
    method: &Method,
    path: &str,
    query: Option<&str>,
    headers: &HeaderMap,
    rights: Rights,
) -> Result<(Rules, Run), ApiError> {
    let query = Query::parse(query)?;
    let method = if *method == Method::HEAD {
        "GET"
    } else {
        method.as_str()
    };
    let path = without_extra_slashes(path);
    let (route, argument) = route_of(method, &path).ok_or_else(|| not_served(&path))?;
    let mut params = Params {
        argument,
        query,
        headers,
        rights,
        rules: Rules::new(route.permission, route.cost),
    };
    let run = (route.prepare)(&mut params)?;
    params.query.finish()?;
    Ok((params.rules, run))
}

/// Permission that the endpoint of a request declares. Its parameters may select another one.
pub(crate) fn declared_permission(method: &Method, path: &str) -> Option<Permission> {
    route_of(method.as_str(), path).map(|(route, _)| route.permission)
}

/// Route of `method` at `path`, and the argument in the path.
fn route_of<'a>(method: &str, path: &'a str) -> Option<(&'static Route, &'a str)> {
    let mut routes = ROUTES.iter().filter(|route| route.method == method);
    routes.find_map(|route| Some((route, route.argument(path)?)))
}

/// Refusal of a request without a route: 405 if `path` is served with other methods, else 404.
fn not_served(path: &str) -> ApiError {
    let allowed = METHODS
        .into_iter()
        .filter(|method| route_of(method, path).is_some());
    let allowed: Vec<&str> = allowed.collect();
    if allowed.is_empty() {
        return ApiError::unknown_path();
    }
    ApiError::method_not_allowed(&allowed.join(", ").replace("GET", "GET, HEAD"))
}

/// Paths of the health endpoints may begin with several slashes, and those of probes may end with one.
fn without_extra_slashes(path: &str) -> Cow<'_, str> {
    match HealthRoute::find(path) {
        Some(HealthRoute::Livez(None)) => endpoints::LIVEZ.target,
        Some(HealthRoute::Readyz(None)) => endpoints::READYZ.target,
        Some(_) => format!("/{}", path.trim_start_matches('/')).into(),
        None => path.into(),
    }
}

#[cfg(test)]
mod tests;
