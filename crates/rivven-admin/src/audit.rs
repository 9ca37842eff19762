//! Entries of the audit log for requests that change something, read a backup, or are denied.

use std::net::SocketAddr;

use hyper::{Method, Request, Uri};
use rivven_cluster::{
    Cluster,
    access::{AuditEntry, AuditLog, AuditOutcome},
    identity::Rights,
};
use rivven_types::{ErrorClass, codes};
use serde_json::Value;

use crate::{
    access::{check::certified, permission::Permission},
    error::Answer,
    handlers::{Record, operation::Route, snapshot::Snapshot},
    query::decode_text,
    routing::routes::routes,
};

/// Action for a request that has no name of its own, so that none is missing in the log.
const OTHER: &str = "request";

/// Request and its sender, from which an entry can be made.
pub(crate) struct Asked {
    method: Method,
    uri: Uri,
    /// Rights of the certificate.
    holder: Rights,
    address: Option<SocketAddr>,
    who: Option<String>,
}

impl Asked {
    /// `who` is the name of the sender.
    pub(crate) fn of<B>(request: &Request<B>, who: Option<String>) -> Self {
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            holder: certified(request).map_or(Rights::MEMBER, Rights::of),
            address: request.extensions().get().copied(),
            who,
        }
    }

    /// Whether the request changes nothing and reads no backup, so that it needs an entry only if it [`is_denied`].
    pub(crate) fn is_plain_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD) && self.uri.path() != Snapshot::ROUTE.path
    }
}

pub(crate) fn is_denied(answer: &Answer) -> bool {
    is_offence(&outcome(answer))
}

/// Request that is recorded, with what is known about it before its answer. If its caller leaves before that, it may
/// still take effect, so it is recorded when it is dropped.
pub(crate) struct Audited {
    log: AuditLog,
    /// Taken when it is recorded.
    entry: Option<AuditEntry>,
    /// Whether the request changes nothing, so that it is of interest only if it is denied.
    only_reads: bool,
    /// Changes that the handler names, each of which gets an entry.
    pub(crate) record: Option<Record>,
}

impl Audited {
    /// Begins the entry of a request; `None` if it concerns no data.
    pub(crate) fn of(asked: &Asked, log: AuditLog) -> Option<Self> {
        let query = asked.uri.query().filter(|query| !query.is_empty());
        let (action, object) = action(&asked.method, asked.uri.path())?;
        let outcome = AuditOutcome::Unknown("caller-left".to_owned());
        let mut entry = AuditEntry::of_caller(&asked.holder, action, object, outcome);
        entry.parameters = query.map(str::to_owned);
        // An operator with a certificate is known already, with an address.
        entry.from = entry
            .from
            .or_else(|| asked.address.map(|address| address.to_string()));
        entry.who = asked.who.clone().or(entry.who);
        Some(Self {
            log,
            entry: Some(entry),
            only_reads: is_plan(query) || is_read(&asked.method, action),
            record: None,
        })
    }

    /// Adds the body of the request, unless it has data of clients, or certificates. No other body contains a secret.
    pub(crate) fn take_body(&mut self, body: &[u8], cluster: &Cluster) {
        let is_shown =
            |entry: &&mut AuditEntry| !entry.action.starts_with("key.") && entry.action != "authority.change";
        let Some(entry) = self.entry.as_mut().filter(is_shown) else {
            return;
        };
        let Ok(body) = serde_json::from_slice::<Value>(body) else {
            return;
        };
        if entry.action == "setting.change" {
            entry.previous = previous_settings(&body, cluster);
        }
        // The thing that a new one is about is in the body, not in the path.
        if entry.object.is_empty() {
            entry.object = object_in(&body);
        }
        entry.parameters = Some(match entry.parameters.take() {
            Some(query) => format!("{query} {body}"),
            None => body.to_string(),
        });
    }

    /// Records the request with the outcome of `answer`.
    pub(crate) fn answered(mut self, answer: &Answer) {
        if let Some(entry) = &mut self.entry {
            entry.outcome = outcome(answer);
        }
    }
}

impl Drop for Audited {
    fn drop(&mut self) {
        let entry = self.entry.take();
        // Clients renew leases and send heartbeats all the time.
        let is_routine = |entry: &AuditEntry| {
            self.only_reads || matches!(entry.action, "lease.renew" | "key.consumer-heartbeat")
        };
        let Some(entry) = entry.filter(|entry| !is_routine(entry) || is_offence(&entry.outcome)) else {
            return;
        };
        let Some(changes) = self.record.as_ref().and_then(Record::take) else {
            return self.log.record(entry);
        };
        for (action, object) in changes {
            let mut entry = entry.clone();
            (entry.action, entry.object) = (action, object);
            self.log.record(entry);
        }
    }
}

/// Name of the thing that the body of a request is about; empty if it names none.
fn object_in(body: &Value) -> String {
    // A new topic has settings too, but is known by its name.
    if let (None, Some(Value::Object(settings))) = (body.get("name"), body.get("settings")) {
        let names: Vec<_> = settings.keys().map(String::as_str).collect();
        return names.join(", ");
    }
    let names = ["name", "holder", "serial", "node"];
    match names.iter().find_map(|name| body.get(name)) {
        Some(Value::String(name)) => name.clone(),
        Some(other) => other.to_string(),
        None => String::new(),
    }
}

/// Whether a request with this action changes nothing and reads no backup.
fn is_read(method: &Method, action: &str) -> bool {
    matches!(*method, Method::GET | Method::HEAD) && action != "backup.read"
}

/// Whether a read with this outcome is of interest. Programs and browsers first ask without a credential, to learn
/// whether they need one.
fn is_offence(outcome: &AuditOutcome) -> bool {
    matches!(outcome, AuditOutcome::Denied(code) if *code != codes::TOKEN_MISSING)
}

/// Whether the request only asks for the plan of a change.
fn is_plan(query: Option<&str>) -> bool {
    let mut parameters = query.unwrap_or_default().split('&');
    parameters.any(|parameter| parameter == "plan=true")
}

fn outcome(answer: &Answer) -> AuditOutcome {
    let Err(error) = answer else {
        return AuditOutcome::Done;
    };
    let code = error.explanation.code.clone();
    match error.explanation.class {
        ErrorClass::Unauthenticated | ErrorClass::Denied => AuditOutcome::Denied(code),
        ErrorClass::Unknown => AuditOutcome::Unknown(code),
        _ => AuditOutcome::Failed(code),
    }
}

/// Values that the settings in `body` have so far, in the same form.
fn previous_settings(body: &Value, cluster: &Cluster) -> Option<String> {
    let map = cluster.partitions().assignments();
    let changed = body.get("settings")?.as_object()?.keys();
    let previous = changed.map(|key| (key.clone(), map.settings().get(key).into()));
    let previous: serde_json::Map<_, _> = previous.collect();
    Some(Value::Object(previous).to_string())
}

/// Action and object of a request about the cluster.
fn action(method: &Method, path: &str) -> Option<(&'static str, String)> {
    if !path.starts_with("/v1/") {
        return None;
    }
    // A name may be missing, so `/v1/kv` also fits `/v1/kv/{*key}`.
    let candidates = || routes().filter(|route| route.may_match(path));
    let exact = candidates().filter(|route| route.path == path);
    let named = exact
        .chain(candidates())
        .find_map(|route| Some((route.action?, object_of(route, method, path)?)));
    Some(named.unwrap_or_else(|| (OTHER, format!("{method} {path}"))))
}

/// Object of a request that is meant for `route`, even if it is refused for an invalid id or a missing name.
fn object_of(route: &Route, method: &Method, path: &str) -> Option<String> {
    // HEAD shows whether a key exists, and nothing of a backup.
    let reads_keys = route.permission == Permission::ReadKeys;
    let is_method = method.as_str() == route.method || (reads_keys && *method == Method::HEAD);
    if !is_method {
        return None;
    }
    let parameter = route.path.strip_prefix(route.stem)?;
    let takes_rest = parameter.starts_with("/{*") || (reads_keys && parameter.is_empty());
    if !takes_rest {
        return route.unparsed_argument(path).map(str::to_owned);
    }
    let name = match path.strip_prefix(route.stem)? {
        "" => "",
        rest => rest.strip_prefix('/')?,
    };
    Some(decode_text(name).unwrap_or_else(|_| name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_that_changes_something_has_an_action() {
        for route in routes() {
            let method = route.method;
            let path = route.path;
            let reads = method == "GET" && path != "/v1/snapshot";
            let found = route.action.unwrap_or(OTHER);
            assert_eq!(is_read(&method.parse().unwrap(), found), reads, "{method} {path}");
            assert!(reads || found != OTHER, "{method} {path}: declare its action");
        }
    }

    #[test]
    fn valid_and_invalid_requests_are_named() {
        for (method, path, name, object) in [
            (Method::PUT, "/v1/kv/a%2Fb/%0A", "key.put", "a/b/\n"),
            (Method::PUT, "/v1/kv/%zz", "key.put", "%zz"),
            (Method::PUT, "/v1/kv", "key.put", ""),
            (Method::DELETE, "/v1/kv", "key.delete-range", ""),
            (Method::HEAD, "/v1/kv/a", "key.read", "a"),
            (Method::POST, "/v1/members/four/demote", "member.demote", "four"),
            (Method::HEAD, "/v1/snapshot", OTHER, "HEAD /v1/snapshot"),
            (Method::PUT, "/v1/kvx", OTHER, "PUT /v1/kvx"),
            (Method::POST, "/v1/later/x", OTHER, "POST /v1/later/x"),
        ] {
            assert_eq!(action(&method, path), Some((name, object.to_owned())));
        }
        assert_eq!(action(&Method::POST, "/livez"), None);
    }

    #[test]
    fn the_path_of_a_key_is_parsed_only_for_the_routes_of_keys() {
        let candidates = routes().filter(|route| route.may_match("/v1/kv/a"));
        let paths = std::collections::BTreeSet::from_iter(candidates.map(|route| route.path));
        assert_eq!(Vec::from_iter(paths), ["/", "/v1/kv", "/v1/kv/{*key}"]);
    }

    #[test]
    fn a_new_thing_is_named_by_the_body() {
        let object = |body: &str| object_in(&serde_json::from_str(body).unwrap());
        assert_eq!(object(r#"{"partitions":3,"name":"orders"}"#), "orders");
        assert_eq!(object(r#"{"name":"orders","settings":{"a":"1"}}"#), "orders");
        assert_eq!(object(r#"{"node":4,"life_s":60}"#), "4");
        assert_eq!(object(r#"{"holder":"client/a","reason":"lost"}"#), "client/a");
        assert_eq!(object(r#"{"settings":{"a":"1","b":null}}"#), "a, b");
        assert_eq!(object("[1]"), "");
    }

    #[test]
    fn a_plan_changes_nothing() {
        assert!(is_plan(Some("force=sold&plan=true")));
        assert!(!is_plan(Some("force=plan%3Dtrue&plan=false")));
        assert!(!is_plan(None));
    }
}
