//! Choice of the operation that serves a request, and the descriptions of all operations.

mod openapi;
pub(crate) mod reference;
pub(crate) mod routes;
pub(crate) mod time_limit;

use std::borrow::Cow;

use hyper::{HeaderMap, Method, Uri};

use self::{routes::routes, time_limit::TimeLimit};
use crate::{
    access::permission::Permission,
    error::ApiError,
    handlers::{
        Rules,
        operation::{Route, Run},
        watch,
    },
    health::{HealthRoute, Livez, Readyz},
    query::Query,
};

/// Methods that the API uses, in the order of the header `Allow`.
const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];

/// Request whose parameters are valid.
pub(crate) struct Found {
    pub(crate) route: &'static Route,
    pub(crate) rules: Rules,
    pub(crate) limit: TimeLimit,
    pub(crate) run: Run,
}

/// Finds the operation of a request and checks its parameters. HEAD is served wherever GET is (RFC 9110, section 9.1).
pub(crate) fn find(method: &Method, uri: &Uri, headers: &HeaderMap) -> Result<Found, ApiError> {
    let mut query = Query::parse(uri.query())?;
    let method = if *method == Method::HEAD {
        "GET"
    } else {
        method.as_str()
    };
    let path = without_extra_slashes(uri.path());
    let (route, argument) = route_of(method, &path).ok_or_else(|| not_served(&path))?;
    if let Some(name) = route.argument_name() {
        query.add_argument(name, argument)?;
    }
    let follows = route.offers_events() && watch::is_requested(headers);
    let limit = TimeLimit::of(route, &mut query, follows)?;
    if follows {
        // Pages and long polls are ways to ask for the JSON answer.
        query.finish()?;
    }
    let mut rules = Rules::new(route.permission, follows);
    let run = (route.prepare)(&mut query, &mut rules)?;
    query.finish()?;
    Ok(Found {
        route,
        rules,
        limit,
        run,
    })
}

/// Permission that the operation of a request declares. Its parameters may select another one.
pub(crate) fn declared_permission(method: &Method, path: &str) -> Option<Permission> {
    route_of(method.as_str(), path).map(|(route, _)| route.permission)
}

/// Route of `method` at `path`, and the argument in the path.
fn route_of<'a>(method: &str, path: &'a str) -> Option<(&'static Route, &'a str)> {
    let mut candidates = routes().filter(|route| route.may_match(path) && route.method == method);
    candidates.find_map(|route| Some((route, route.argument(path)?)))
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
        Some(HealthRoute::Livez(None)) => Livez::ROUTE.path.into(),
        Some(HealthRoute::Readyz(None)) => Readyz::ROUTE.path.into(),
        Some(_) => format!("/{}", path.trim_start_matches('/')).into(),
        None => path.into(),
    }
}

#[cfg(test)]
mod tests;
