//! [`Key`]: the table of all known settings.

use serde::{Deserialize, Serialize};

use crate::{MAX_REPLICATION_FACTOR, units};

/// Where a setting applies: only to the whole cluster, or also to single topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// Only for the cluster.
    Cluster,
    /// The setting can be set for the whole cluster, and also for a single topic.
    Topic,
}

/// Definition of one setting.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Key {
    /// Name of the key.
    pub name: &'static str,
    /// Whether the key can be set only for the cluster, or also for a topic.
    pub scope: Scope,
    /// Description of the valid values.
    pub values: &'static str,
    /// Default value.
    pub default: &'static str,
    /// Feature level of `rivven` that introduces the key. At lower levels, the key is refused as unknown.
    pub level: u32,
    pub(super) check: fn(&str) -> bool,
}

impl Key {
    /// The keys of all levels.
    pub const ALL: &'static [Self] = TABLE;

    /// Returns the settings that exist at `level` of the feature `rivven`.
    pub fn up_to(level: u32) -> impl Iterator<Item = &'static Self> {
        TABLE.iter().filter(move |key| key.level <= level)
    }
}

/// Name of the setting for the source of the in-sync replicas.
pub const IN_SYNC: &str = "in-sync";
/// Name of the setting for the least number of in-sync replicas.
pub const MIN_IN_SYNC: &str = "min-in-sync-replicas";
/// Value of [`MIN_IN_SYNC`] that stands for more than half of a partition's replicas.
pub(super) const MAJORITY: &str = "majority";
pub(super) const ZONES: &str = "zones";
pub(super) const REBUILD: &str = "rebuild";
pub(super) const REBUILD_HOLD: &str = "rebuild-hold-ms";
pub(super) const IN_FLIGHT: &str = "moves-in-flight";
pub(super) const IN_FLIGHT_PER_NODE: &str = "moves-in-flight-per-node";
pub(super) const IMBALANCE: &str = "leader-imbalance-percent";
pub(super) const RETURN_HOLD: &str = "leader-return-hold-ms";
pub(super) const LEADER_LEASE: &str = "leader-lease-ms";
pub(super) const CLIENT_SESSIONS: &str = "client-sessions";
pub(super) const CLIENT_LEASES: &str = "client-leases";
pub(super) const CLIENT_KEYS: &str = "client-keys";
pub(super) const CLIENT_BYTES: &str = "client-bytes";
pub(super) const CLIENT_REQUESTS: &str = "client-requests-per-second";
pub(super) const CLIENT_WATCHES: &str = "client-watches";
pub(super) const TOTAL_KEYS: &str = "total-keys";
pub(super) const TOTAL_BYTES: &str = "total-bytes";
pub(super) const RETENTION_TIME: &str = "retention-time";
pub(super) const RETENTION_SIZE: &str = "retention-size";
pub(super) const GROUP_RETENTION: &str = "group-retention-time";
pub(super) const CLIENT_APPENDS: &str = "client-appends-per-second";
pub(super) const STATE_SIZE: &str = "state-size";
pub(super) const COPY_RATE: &str = "copy-bytes-per-second";
const TRANSACTION_OPERATIONS: &str = "transaction-operations";

/// Largest value to which a quota for the number of keys can be set.
const MAX_KEYS: u64 = 1_000_000_000;

/// Largest value to which a quota for the bytes of keys can be set.
const MAX_BYTES: u64 = 1_000_000_000_000;

/// All settings. Append a new setting at the end, and give it a feature level that is not released yet.
///
/// Never change the valid values of a row that has been released. The response that refuses a setting contains the text of [`Key::values`].
/// Replicas compare their responses, so all releases must produce the same text.
const TABLE: &[Key] = &[
    Key {
        name: IN_SYNC,
        level: 0,
        scope: Scope::Cluster,
        values: "live: replicas hold only metadata, and those that live are in sync; reported: leaders say which are",
        default: "live",
        check: |text| matches!(text, "live" | "reported"),
    },
    Key {
        name: MIN_IN_SYNC,
        level: 0,
        scope: Scope::Topic,
        values: "1 to 15: moves never leave a partition with fewer in-sync replicas",
        default: MAJORITY,
        check: |text| within(text, 1, MAX_REPLICATION_FACTOR.into()),
    },
    Key {
        name: ZONES,
        level: 0,
        scope: Scope::Topic,
        values: "preferred: replicas as far apart as zones allow; hard: never two in one zone",
        default: "preferred",
        check: |text| matches!(text, "preferred" | "hard"),
    },
    Key {
        name: REBUILD,
        level: 0,
        scope: Scope::Cluster,
        values: "on: replicas of lost and emptied nodes are rebuilt elsewhere; off: they wait",
        default: "on",
        check: |text| matches!(text, "on" | "off"),
    },
    Key {
        name: REBUILD_HOLD,
        level: 0,
        scope: Scope::Cluster,
        values: "0 to 604800000: how long a node must be down before its replicas are rebuilt",
        default: "600000",
        check: |text| within(text, 0, 7 * 24 * 3_600_000),
    },
    Key {
        name: IN_FLIGHT,
        level: 0,
        scope: Scope::Cluster,
        values: "1 to 65536: most partitions that move at a time",
        default: "256",
        check: |text| within(text, 1, 65_536),
    },
    Key {
        name: IN_FLIGHT_PER_NODE,
        level: 0,
        scope: Scope::Cluster,
        values: "1 to 65536: most partitions that move to one node at a time",
        default: "64",
        check: |text| within(text, 1, 65_536),
    },
    Key {
        name: IMBALANCE,
        level: 0,
        scope: Scope::Cluster,
        values: "0 to 1000: leaders are balanced once a gap exceeds this share of the mean",
        default: "10",
        check: |text| within(text, 0, 1_000),
    },
    Key {
        name: RETURN_HOLD,
        level: 0,
        scope: Scope::Cluster,
        values: "0 to 86400000: how long a node must be back before it is given leaders",
        default: "5000",
        check: |text| within(text, 0, 24 * 3_600_000),
    },
    Key {
        name: LEADER_LEASE,
        level: 2,
        scope: Scope::Cluster,
        values: "auto: a quarter more than the longest election timeout; 1 to 60000: if that is longer, how long a \
             leader acts after a quorum last confirmed it",
        default: "auto",
        check: |text| text == "auto" || within(text, 1, 60_000),
    },
    Key {
        name: CLIENT_SESSIONS,
        level: 4,
        scope: Scope::Cluster,
        values: "0 to 9000: sessions that one client may have open",
        default: "2000",
        check: |text| within(text, 0, 9_000),
    },
    Key {
        name: CLIENT_LEASES,
        level: 4,
        scope: Scope::Cluster,
        values: "0 to 90000: leases that one client may have",
        default: "20000",
        check: |text| within(text, 0, 90_000),
    },
    Key {
        name: CLIENT_KEYS,
        level: 4,
        scope: Scope::Cluster,
        values: "0 to 1000000000: keys that one client may have",
        default: "1000000",
        check: |text| within(text, 0, MAX_KEYS),
    },
    Key {
        name: CLIENT_BYTES,
        level: 4,
        scope: Scope::Cluster,
        values: "0 to 1000000000000: bytes that the keys of one client may have, with their values and 160 for each",
        default: "536870912",
        check: |text| within(text, 0, MAX_BYTES),
    },
    Key {
        name: CLIENT_REQUESTS,
        level: 4,
        scope: Scope::Cluster,
        values: "100 to 10000000: requests per second that one client may send to one node, where 4 KiB count as one",
        default: "100000",
        check: |text| within(text, 100, 10_000_000),
    },
    Key {
        name: CLIENT_WATCHES,
        level: 4,
        scope: Scope::Cluster,
        values: "0 to 100000: watches that one client may have on one node",
        default: "1000",
        check: |text| within(text, 0, 100_000),
    },
    Key {
        name: TOTAL_KEYS,
        level: 4,
        scope: Scope::Cluster,
        values: "0 to 1000000000: number of keys from which on clients can add none",
        default: "10000000",
        check: |text| within(text, 0, MAX_KEYS),
    },
    Key {
        name: TOTAL_BYTES,
        level: 4,
        scope: Scope::Cluster,
        values: "0 to 1000000000000: bytes of all keys, counted likewise, from which on clients can add none",
        default: "4294967296",
        check: |text| within(text, 0, MAX_BYTES),
    },
    Key {
        name: RETENTION_TIME,
        level: 7,
        scope: Scope::Topic,
        values: "unlimited, or a number with s, m (minutes), h or d, such as 7d: age from which records are deleted",
        default: "unlimited",
        check: |text| units::millis(text).is_some(),
    },
    Key {
        name: RETENTION_SIZE,
        level: 7,
        scope: Scope::Topic,
        values: "unlimited, or a number with kB, MB, GB, TB, KiB, MiB, GiB or TiB, such as 10GiB: size of a partition \
             beyond which its oldest records are deleted",
        default: "unlimited",
        check: |text| units::bytes(text).is_some(),
    },
    Key {
        name: CLIENT_APPENDS,
        level: 7,
        scope: Scope::Cluster,
        values: "unlimited, or a number with kB, MB, GB, KiB, MiB or GiB, such as 10MiB: size of the records that one \
             client may append at one node in a second",
        default: "unlimited",
        check: |text| units::bytes(text).is_some(),
    },
    Key {
        name: GROUP_RETENTION,
        level: 8,
        scope: Scope::Cluster,
        values: "unlimited, or a whole number with s, m (minutes), h or d, such as 30d: time without members after which a \
             consumer group and its offsets are deleted",
        default: "unlimited",
        check: |text| units::millis(text).is_some(),
    },
    Key {
        name: STATE_SIZE,
        level: 8,
        scope: Scope::Cluster,
        values: "unlimited, or a whole number with kB, MB, GB, TB, KiB, MiB, GiB or TiB, such as 1GiB: size of a state of the \
             program from which on clients can add nothing to it",
        default: "unlimited",
        check: |text| units::bytes(text).is_some(),
    },
    Key {
        name: COPY_RATE,
        level: 8,
        scope: Scope::Cluster,
        values: "auto: as each node is configured; unlimited, or a whole number with kB, MB, GB, KiB, MiB or GiB, such as \
             20MiB or 1500kB: size that one node sends in a second to replicas that move or catch up",
        default: "auto",
        check: |text| text == "auto" || units::bytes(text).is_some(),
    },
    Key {
        name: TRANSACTION_OPERATIONS,
        level: 9,
        scope: Scope::Cluster,
        values: "128 to 2048: most conditions of a transaction, and most operations in each of its branches",
        default: "128",
        check: |text| within(text, 128, 2_048),
    },
];

fn within(text: &str, least: u64, most: u64) -> bool {
    // Only the canonical notation is valid, so that equal settings have equal texts.
    let plain = text.bytes().all(|byte| byte.is_ascii_digit()) && (text == "0" || !text.starts_with('0'));
    plain && text.parse().is_ok_and(|number| (least..=most).contains(&number))
}
