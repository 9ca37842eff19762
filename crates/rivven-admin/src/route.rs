//! Paths of the admin API.

use hyper::{HeaderMap, Method};
use rivven_cluster::{MemberChange, RebalanceAction};

use crate::{
    access::permission::Permission,
    error::{ApiError, ok},
    handlers::{
        Handler, authorities, certificates, cluster, drain, keys, members, nodes, page, partitions, quotas,
        snapshot, tokens, watch,
    },
    health::{self, HealthRoute},
    query::Query,
};

/// Methods that the API uses, in the order of the header `Allow`.
const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];

/// Finds the handler of a request. HEAD is served wherever GET is (RFC 9110, section 9.1).
pub(crate) fn find(
    method: &Method,
    path: &str,
    query: Option<&str>,
    headers: &HeaderMap,
) -> Result<Handler, ApiError> {
    let mut query = Query::parse(query)?;
    let method = if *method == Method::HEAD {
        &Method::GET
    } else {
        method
    };
    // A request without a permission is not served, so that no new one can lack it.
    let needs = Permission::of(method.as_str(), path);
    if let Some((handler, needs)) = handler(method.as_str(), path, &mut query, headers).zip(needs) {
        let handler = handler?;
        query.finish()?;
        return Ok(handler.needing(needs));
    }
    let is_served = |method: &&str| {
        Permission::of(method, path).is_some()
            && handler(method, path, &mut Query::default(), headers).is_some()
    };
    let allowed: Vec<&str> = METHODS.into_iter().filter(is_served).collect();
    if allowed.is_empty() {
        return Err(ApiError::unknown_path());
    }
    let allowed = allowed.join(", ").replace("GET", "GET, HEAD");
    Err(ApiError::method_not_allowed(&allowed))
}

/// Handler of `method` at `path`; `None` if nothing is served there.
fn handler(
    method: &str,
    path: &str,
    query: &mut Query,
    headers: &HeaderMap,
) -> Option<Result<Handler, ApiError>> {
    if path == "/" {
        return (method == "GET").then(|| Ok(Handler::read(async |_| Ok(page::show()))));
    }
    let Some(path) = path.strip_prefix("/v1/") else {
        let route = HealthRoute::find(path).filter(|_| method == "GET")?;
        if route == HealthRoute::Readyz(None) && headers.contains_key(health::CONFIRM) {
            return Some(Ok(Handler::read(async |api| {
                Ok(health::confirmed(&api.cluster).await)
            })));
        }
        return Some(Ok(Handler::read(async move |api| {
            Ok(health::answer(&api.cluster, api.metrics.as_ref(), &route))
        })));
    };
    // Names and keys may contain slashes.
    let name = path.split_once('/').map(|(_, name)| name);
    let name = name.filter(|name| !name.is_empty());
    let parts: Vec<&str> = path.split('/').collect();
    Some(match (method, parts.as_slice()) {
        ("GET", ["kv"]) => keys::list(query),
        ("GET", ["kv", ..]) => keys::get(name?, query),
        ("PUT", ["kv", ..]) => keys::put(name?, query),
        ("DELETE", ["kv", ..]) => keys::delete(name?, query),
        ("GET", ["watch"]) => watch::keys(query, headers),
        ("POST", ["sessions"]) => keys::open_session(query),
        ("GET", ["topics", _, ..]) => partitions::topic(name?),
        ("DELETE", ["tokens", _, ..]) => tokens::revoke(name?),
        ("PATCH", ["topics", _, ..]) => partitions::change_topic(name?),
        ("DELETE", ["topics", _, ..]) => partitions::delete_topic(name?),
        ("POST", ["unclean-elections"]) => partitions::elect_unclean(query),
        ("GET", ["rebalance", "plan"]) => partitions::plan_rebalance(query),
        ("POST", ["rebalance"]) => partitions::start_rebalance(query),
        ("POST", ["leader", "transfer"]) => drain::transfer_leader(query),
        ("POST", ["features", _, ..]) => cluster::finalize_feature(name?, query),
        ("PUT", ["nodes", node, "weight"]) => {
            let node = node.parse().ok()?;
            let percent = query.require_number("percent");
            percent.map(|percent| nodes::set_weight(node, Some(percent)))
        }
        ("POST", ["authorities", node]) => Ok(authorities::change(node.parse().ok()?)),
        ("POST", ["nodes", node, "drain"]) => drain::drain(node.parse().ok()?, query),
        ("POST" | "DELETE", ["members", node, action @ ..]) => {
            let node = node.parse().ok()?;
            let change = match (method, action) {
                ("POST", []) => return Some(members::add(node, query)),
                ("DELETE", []) => return Some(members::remove(node, query)),
                ("POST", ["replace"]) => MemberChange::Replace { node },
                ("POST", ["promote"]) => MemberChange::Promote { node },
                ("POST", ["demote"]) => MemberChange::Demote { node },
                _ => return None,
            };
            members::change(change, query)
        }
        (method, parts) => Ok(without_parameters(method, parts, headers)?),
    })
}

/// Handler of a path that has no parameters.
fn without_parameters(method: &str, parts: &[&str], headers: &HeaderMap) -> Option<Handler> {
    Some(match (method, parts) {
        ("GET", ["status"]) => watch::status(headers),
        ("GET", ["health"]) => Handler::read(async |api| ok(&api.cluster.health().await)),
        ("GET", ["doctor"]) => Handler::with_input(async |api, _| ok(&api.cluster.doctor().await)),
        ("GET", ["members"]) => Handler::view(cluster::members),
        ("GET", ["membership"]) => members::list(),
        ("GET", ["features"]) => cluster::features(),
        ("GET", ["join-tokens"]) => certificates::join_tokens(),
        ("DELETE", ["join-tokens", id]) => certificates::revoke_join_token((*id).to_owned()),
        ("GET", ["authorities"]) => authorities::list(),
        ("GET", ["certificates"]) => Handler::view(certificates::list),
        ("GET", ["tokens"]) => Handler::view(tokens::list),
        ("POST", ["tokens"]) => tokens::create(),
        ("POST", ["revocations"]) => certificates::revoke(),
        ("DELETE", ["revocations", id]) => certificates::unrevoke(id.parse().ok()?),
        ("POST", ["join-tokens"]) => cluster::make_join_token(),
        ("POST", ["gossip-keys"]) => cluster::rotate_gossip_keys(),
        ("GET", ["snapshot"]) => snapshot::save(),
        ("GET", ["refoundings"]) => snapshot::refoundings(),
        ("POST", ["sessions", id]) => keys::renew_session(id.parse().ok()?),
        ("DELETE", ["sessions", id]) => keys::close_session(id.parse().ok()?),
        ("GET", ["topics"]) => Handler::map_view(partitions::topics),
        ("POST", ["topics"]) => partitions::create_topic(),
        ("GET", ["assignments"]) => Handler::map_view(partitions::assignments),
        ("GET", ["unclean-elections"]) => Handler::map_view(partitions::unclean_elections),
        ("GET", ["rebalance"]) => Handler::view(partitions::rebalance),
        ("POST", ["rebalance", id, action]) => {
            let action = match *action {
                "pause" => RebalanceAction::Pause,
                "resume" => RebalanceAction::Resume,
                "cancel" => RebalanceAction::Cancel,
                _ => return None,
            };
            partitions::control_rebalance(id.parse().ok()?, action)
        }
        ("GET", ["quotas"]) => quotas::list(),
        ("GET", ["nodes"]) => Handler::map_view(nodes::list),
        ("DELETE", ["nodes", node, "weight"]) => nodes::set_weight(node.parse().ok()?, None),
        ("POST", ["nodes", node, "resume"]) => drain::resume(node.parse().ok()?),
        ("GET", ["ring"]) => nodes::ring(),
        ("GET", ["ring.svg"]) => nodes::ring_svg(),
        ("GET", ["settings"]) => Handler::map_view(nodes::settings),
        ("PATCH", ["settings"]) => nodes::configure(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(target: &str) -> Result<Handler, (u16, String)> {
        let (method, target) = target.split_once(' ').unwrap();
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (target, None),
        };
        let method = method.parse().unwrap();
        let found = find(&method, path, query, &HeaderMap::new());
        found.map_err(|error| (error.status.as_u16(), error.body.code))
    }

    #[test]
    fn a_request_needs_the_permission_for_its_effect() {
        use Permission as P;
        for (target, needed, keys) in [
            ("HEAD /livez", P::Open, ""),
            ("GET /readyz/raft_leader", P::Open, ""),
            ("GET /v1/kv/a/b?consistency=stale", P::ReadKeys, "a/b"),
            ("GET /v1/kv?prefix=a&start_after=b", P::ReadKeys, "a"),
            ("GET /v1/watch?prefix=a%2F", P::ReadKeys, "a/"),
            (
                "PUT /v1/kv/a%2Fb?if_revision=7&timeout_ms=999999&ttl_ms=5000&session=3&seq=4",
                P::ChangeKeys,
                "a/b",
            ),
            ("DELETE /v1/kv/a", P::ChangeKeys, "a"),
            (
                "GET /v1/rebalance/plan?exclude=3,4&replace_down=true&pin=orders,pay.ments/3&zones=hard",
                P::View,
                "",
            ),
            ("POST /v1/members/4?role=observer&plan=true", P::View, ""),
            (
                "DELETE /v1/members/4?plan=true&force=sold&wait_ms=9999999",
                P::View,
                "",
            ),
            ("DELETE /v1/members/4?plan=false", P::Manage, ""),
            ("DELETE /v1/members/4?revoke=true", P::Administer, ""),
            ("DELETE /v1/members/4?revoke=true&plan=true", P::View, ""),
            ("POST /v1/leader/transfer?to=2", P::Manage, ""),
            ("DELETE /v1/tokens/ci", P::Administer, ""),
        ] {
            let found = found(target).ok().unwrap();
            assert_eq!((found.needs, found.keys.as_str()), (needed, keys), "{target}");
        }
    }

    #[test]
    fn invalid_requests_are_refused_with_their_status() {
        let cases = r"
            404 unknown-path: GET /page, GET /metrics/x, GET /v1/kv/, POST /v1/sessions/x, POST /v1/rebalancer,
                GET /v1/features/, GET /v1/featuresque, POST /v1/members/4/fire, POST /v1/members/four,
                POST /v1/rebalance/7/stop, POST /v1/rebalance/x/pause, PUT /v1/nodes/three/weight, PUT /v1/nodes/3,
                POST /v1/nodes/three/drain, POST /v1/nodes/three/resume
            405 method-not-allowed: PATCH /v1/kv/a, PUT /v1/join-tokens, POST /v1/status, POST /v1/kv?limit=x,
                GET /v1/sessions, GET /v1/features/rivven, POST /v1/features, GET /v1/members/4,
                DELETE /v1/members/4/replace, POST /v1/membership, DELETE /v1/rebalance, POST /v1/rebalance/plan,
                GET /v1/rebalance/7/cancel, DELETE /v1/unclean-elections, PUT /v1/settings, POST /v1/nodes,
                GET /v1/nodes/3/weight, GET /v1/nodes/3/drain, DELETE /v1/nodes/3/resume, POST /livez
            400 bad-parameter: POST /v1/nodes/3/drain?wait_ms=x, POST /v1/leader/transfer?to=-1, GET /v1/status?verbose=1,
                GET /v1/kv/a?consistency=strong, PUT /v1/kv/a?session=3, DELETE /v1/kv/a?ttl_ms=5000,
                POST /v1/features/rivven, POST /v1/features/rivven?level=-1, POST /v1/members/4?role=leader,
                POST /v1/members/4/promote?role=voter, DELETE /v1/members/4?plan=maybe,
                GET /v1/rebalance/plan?exclude=three, GET /v1/rebalance/plan?replace_down=yes,
                GET /v1/rebalance/plan?pin=orders/x, GET /v1/rebalance/plan?zones=soft,
                POST /v1/unclean-elections?topic=a&partition=0&node=1, PUT /v1/nodes/3/weight,
                PUT /v1/nodes/3/weight?percent=70000
            400 bad-encoding: GET /v1/kv/%zz
        ";
        let mut expected = (0, String::new());
        for case in cases
            .split([',', '\n'])
            .map(str::trim)
            .filter(|case| !case.is_empty())
        {
            let target = match case.split_once(": ") {
                Some((refusal, target)) => {
                    let (status, code) = refusal.split_once(' ').unwrap();
                    expected = (status.parse().unwrap(), code.to_owned());
                    target
                }
                None => case,
            };
            assert_eq!(found(target).err(), Some(expected.clone()), "{target}");
        }
    }
}
