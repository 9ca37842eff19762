//! Tags of the OpenAPI document, which group its operations.
//!
//! A generator of clients makes one class or module of each tag. So a released operation must keep its tag.

use serde_json::{Value, json};

use super::endpoints::ROUTES;

struct Tag {
    name: &'static str,
    description: &'static str,
    /// First segments of the paths that have the tag, not counting `/v1`.
    segments: &'static [&'static str],
}

const TAGS: &[Tag] = &[
    Tag {
        name: "keys",
        description: "Keys, transactions, watches and sessions.",
        segments: &["kv", "txn", "watch", "changes", "sessions"],
    },
    Tag {
        name: "locks",
        description: "Leases, locks and elections.",
        segments: &["leases", "locks", "elections"],
    },
    Tag {
        name: "records",
        description: "Records of topics, and their offsets.",
        segments: &["records", "offsets"],
    },
    Tag {
        name: "groups",
        description: "Consumer groups.",
        segments: &["groups", "group-members"],
    },
    Tag {
        name: "states",
        description: "Replicated states of the program.",
        segments: &["states"],
    },
    Tag {
        name: "topics",
        description: "Topics, and the replicas and leaders of their partitions.",
        segments: &[
            "topics",
            "assignments",
            "unclean-elections",
            "positions",
            "rebalance",
        ],
    },
    Tag {
        name: "nodes",
        description: "Members, their roles and weights, and the hash ring.",
        segments: &["members", "membership", "nodes", "leader", "ring", "ring.svg"],
    },
    Tag {
        name: "cluster",
        description: "Settings, quotas, feature levels and backups of the cluster, and this document.",
        segments: &[
            "settings",
            "quotas",
            "features",
            "snapshot",
            "refoundings",
            "openapi.json",
        ],
    },
    Tag {
        name: "credentials",
        description: "Tokens, certificates, authorities and gossip keys.",
        segments: &[
            "tokens",
            "join-tokens",
            "certificates",
            "revocations",
            "authorities",
            "gossip-keys",
        ],
    },
    Tag {
        name: "monitoring",
        description: "Status, health, probes and metrics.",
        segments: &[
            "", "livez", "readyz", "metrics", "status", "health", "doctor", "debug",
        ],
    },
];

/// Name of the tag of a declared path.
pub(super) fn of_path(path: &str) -> Option<&'static str> {
    let segment = path.strip_prefix("/v1").unwrap_or(path).split('/').nth(1)?;
    let tag = TAGS.iter().find(|tag| tag.segments.contains(&segment))?;
    Some(tag.name)
}

/// Names and descriptions of the tags that have an operation in this build.
pub(super) fn list() -> Vec<Value> {
    let is_used = |tag: &&Tag| ROUTES.iter().any(|route| of_path(route.path) == Some(tag.name));
    let used = TAGS.iter().filter(is_used);
    used.map(|tag| json!({ "name": tag.name, "description": tag.description }))
        .collect()
}
