//! Permission that each request needs, and the roles that have it.

use rivven_cluster::identity::{Access, AccessRole};

/// Permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Permission {
    /// None: health probes, and the page, which contains no data.
    Open,
    /// Read metrics.
    Metrics,
    /// See the cluster: status, health, members, topics, settings, certificates and names of tokens.
    View,
    /// Read keys.
    ReadKeys,
    /// Change keys.
    ChangeKeys,
    /// Use a session, which numbers the writes of a client.
    Sessions,
    /// Change the cluster: members, nodes, topics and settings.
    Manage,
    /// Read all data as a backup, and create or revoke certificates, tokens and keys.
    Administer,
}

/// Permission of every request: method, path, permission. `*` stands for one part of a path, `**` for the rest.
///
/// A request that is missing here is not served. A request that only plans a change needs [`Permission::View`].
pub(crate) const REQUESTS: &[(&str, &str, Permission)] = {
    use Permission as P;
    &[
        ("GET", "/", P::Open),
        ("GET", "/livez", P::Open),
        ("GET", "/livez/**", P::Open),
        ("GET", "/readyz", P::Open),
        ("GET", "/readyz/**", P::Open),
        ("GET", "/metrics", P::Metrics),
        ("GET", "/v1/status", P::View),
        ("GET", "/v1/health", P::View),
        // Every node writes to its disk for it.
        ("GET", "/v1/doctor", P::Manage),
        ("GET", "/v1/features", P::View),
        ("POST", "/v1/features/**", P::Manage),
        ("POST", "/v1/leader/transfer", P::Manage),
        ("GET", "/v1/refoundings", P::View),
        ("GET", "/v1/snapshot", P::Administer),
        // Anyone who can create join tokens can impersonate any node.
        ("POST", "/v1/join-tokens", P::Administer),
        ("GET", "/v1/join-tokens", P::View),
        ("DELETE", "/v1/join-tokens/*", P::Administer),
        ("GET", "/v1/certificates", P::View),
        // Names files of issuers.
        ("GET", "/v1/authorities", P::Administer),
        ("POST", "/v1/authorities/*", P::Administer),
        ("POST", "/v1/revocations", P::Administer),
        ("DELETE", "/v1/revocations/*", P::Administer),
        ("GET", "/v1/tokens", P::View),
        ("POST", "/v1/tokens", P::Administer),
        ("DELETE", "/v1/tokens/**", P::Administer),
        ("POST", "/v1/gossip-keys", P::Administer),
        ("GET", "/v1/members", P::View),
        ("GET", "/v1/membership", P::View),
        ("POST", "/v1/members/*", P::Manage),
        ("DELETE", "/v1/members/*", P::Manage),
        ("POST", "/v1/members/*/*", P::Manage),
        ("GET", "/v1/topics", P::View),
        ("POST", "/v1/topics", P::Manage),
        ("GET", "/v1/topics/**", P::View),
        ("PATCH", "/v1/topics/**", P::Manage),
        ("DELETE", "/v1/topics/**", P::Manage),
        ("GET", "/v1/assignments", P::View),
        ("GET", "/v1/unclean-elections", P::View),
        ("POST", "/v1/unclean-elections", P::Manage),
        ("GET", "/v1/rebalance", P::View),
        ("GET", "/v1/rebalance/plan", P::View),
        ("POST", "/v1/rebalance", P::Manage),
        ("POST", "/v1/rebalance/*/*", P::Manage),
        ("GET", "/v1/nodes", P::View),
        ("PUT", "/v1/nodes/*/weight", P::Manage),
        ("DELETE", "/v1/nodes/*/weight", P::Manage),
        ("POST", "/v1/nodes/*/drain", P::Manage),
        ("POST", "/v1/nodes/*/resume", P::Manage),
        ("GET", "/v1/ring", P::View),
        ("GET", "/v1/ring.svg", P::View),
        ("GET", "/v1/settings", P::View),
        ("GET", "/v1/quotas", P::View),
        ("PATCH", "/v1/settings", P::Manage),
        ("GET", "/v1/kv", P::ReadKeys),
        ("GET", "/v1/kv/**", P::ReadKeys),
        ("GET", "/v1/watch", P::ReadKeys),
        ("PUT", "/v1/kv/**", P::ChangeKeys),
        ("DELETE", "/v1/kv/**", P::ChangeKeys),
        ("POST", "/v1/sessions", P::Sessions),
        ("POST", "/v1/sessions/*", P::Sessions),
        ("DELETE", "/v1/sessions/*", P::Sessions),
    ]
};

impl Permission {
    /// Permission that the request `method path` needs; `None` if it is not served.
    pub(crate) fn of(method: &str, path: &str) -> Option<Self> {
        let mut requests = REQUESTS.iter();
        let found = requests.find(|(known, pattern, _)| *known == method && matches(pattern, path));
        found.map(|(.., permission)| *permission)
    }

    /// Whether a request with this need changes something, or reads all data.
    pub(crate) fn acts(self) -> bool {
        self >= Self::ChangeKeys
    }

    /// Lowest role that has the permission.
    pub(crate) const fn role(self) -> AccessRole {
        match self {
            Self::Open | Self::Metrics | Self::View => AccessRole::Viewer,
            Self::ReadKeys | Self::ChangeKeys | Self::Sessions => AccessRole::Client,
            Self::Manage => AccessRole::Manager,
            Self::Administer => AccessRole::Admin,
        }
    }

    /// Whether `access` includes the permission. `keys` is the prefix of the keys that the request uses.
    pub(crate) fn is_in(self, access: &Access, keys: &str) -> bool {
        match self {
            Self::Open => true,
            Self::Metrics | Self::View => access.role() != AccessRole::Client,
            Self::ReadKeys => access.allows_keys(keys, false),
            Self::ChangeKeys => access.allows_keys(keys, true),
            Self::Sessions => access.changes_keys(),
            Self::Manage => matches!(access.role(), AccessRole::Manager | AccessRole::Admin),
            Self::Administer => access.role() == AccessRole::Admin,
        }
    }
}

fn matches(pattern: &str, path: &str) -> bool {
    // Paths of health probes may begin with several slashes.
    let [mut pattern, mut path] = [pattern, path].map(|path| path.trim_start_matches('/').split('/'));
    loop {
        match (pattern.next(), path.next()) {
            (Some("**"), Some(_)) | (None, None) => return true,
            (Some("*"), Some(_)) => {}
            (Some(expected), Some(part)) if expected == part => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::HeaderMap;

    use super::*;
    use crate::route;

    /// Request that matches a line of the table.
    fn example(method: &str, pattern: &str) -> String {
        let query = match (method, pattern) {
            ("POST", "/v1/features/**") => "?level=3",
            ("PUT", "/v1/nodes/*/weight") => "?percent=50",
            ("POST", "/v1/unclean-elections") => "?topic=a&partition=0&node=1&reason=fire",
            _ => "",
        };
        let last = match pattern {
            "/v1/members/*/*" => "promote",
            "/v1/rebalance/*/*" => "pause",
            _ => "7",
        };
        let path = match pattern.strip_suffix("/*/*") {
            Some(rest) => format!("{rest}/7/{last}"),
            None => pattern.replace("**", "a/b").replace('*', last),
        };
        path + query
    }

    /// Each line names one request, and the roles that may send it: without a credential while reads are open, and then
    /// as client, viewer, manager and admin.
    #[test]
    fn every_request_is_served_and_has_one_permission() {
        let mut table = String::new();
        for (method, pattern, permission) in REQUESTS {
            let target = example(method, pattern);
            let (path, query) = target.split_once('?').unwrap_or((&target, ""));
            let query = Some(query).filter(|query| !query.is_empty());
            let found = route::find(&method.parse().unwrap(), path, query, &HeaderMap::new());
            let found = found.map_err(|error| format!("{method} {target}: {:?}", error.body));
            assert_eq!(found.unwrap().needs, *permission, "{method} {target}");
            let roles = AccessRole::ALL.into_iter().filter(|role| {
                let access = Access::new(*role, Vec::new()).unwrap();
                permission.is_in(&access, "")
            });
            let roles: Vec<_> = roles.map(AccessRole::as_str).collect();
            table += &format!("{permission:?}: {}\n", roles.join(" "));
        }
        let distinct: std::collections::BTreeSet<&str> = table.lines().collect();
        let expected = [
            "Administer: admin",
            "ChangeKeys: client admin",
            "Manage: manager admin",
            "Metrics: viewer manager admin",
            "Open: client viewer manager admin",
            "ReadKeys: client admin",
            "Sessions: client admin",
            "View: viewer manager admin",
        ];
        assert!(distinct.iter().eq(&expected), "{distinct:#?}");
    }

    /// The guide lists the role of each request that needs one.
    #[test]
    fn the_guide_names_every_request() {
        let guide = include_str!("../../../../docs/operating/admin-api.md");
        for (method, pattern, _) in REQUESTS {
            let first = pattern.split("/*").next().unwrap_or(pattern);
            assert!(
                guide.contains(first),
                "{method} {pattern} is missing in admin-api.md"
            );
        }
    }
}
