//! Settings of the cluster, which topics can override.

pub(super) mod policy;
pub(crate) mod quotas;

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use self::policy::InSyncRule;
use crate::{
    LEADER_IMBALANCE_PERCENT, LEADER_RETURN_HOLD_MS, MAX_OWN_SETTINGS, MAX_REPLICATION_FACTOR,
    MAX_SETTING_KEY_LEN, MAX_SETTING_VALUE_LEN, MOVES_IN_FLIGHT, MOVES_IN_FLIGHT_PER_NODE, REBUILD_HOLD_MS,
};

/// Explicit settings of one level: the cluster or a topic. A topic inherits missing keys from the cluster, and the
/// cluster uses the defaults.
///
/// Valid keys are those in [`KEYS`], and all that begin with `x-`, which are reserved for the application.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Settings(Option<Arc<BTreeMap<String, String>>>);

/// Levels at which a key can be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// Only for the cluster.
    Cluster,
    /// For the cluster or a topic.
    Topic,
}

/// Known setting.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Key {
    /// Name of the key.
    pub name: &'static str,
    /// Levels at which it can be set.
    pub scope: Scope,
    /// Description of the valid values.
    pub values: &'static str,
    /// Default value.
    pub default: &'static str,
    check: fn(&str) -> bool,
}

/// Known settings.
///
/// Replicas compare their responses, and the refusal of a setting contains [`Key::values`]. So these texts must not
/// change, and a new key or value requires a finalised feature level.
pub const KEYS: [Key; 9] = [
    Key {
        name: IN_SYNC,
        scope: Scope::Cluster,
        values: "live: replicas hold only metadata, and those that live are in sync; reported: leaders say which are",
        default: "live",
        check: |text| matches!(text, "live" | "reported"),
    },
    Key {
        name: MIN_IN_SYNC,
        scope: Scope::Topic,
        values: "1 to 15: moves never leave a partition with fewer in-sync replicas",
        default: "1",
        check: |text| within(text, 1, MAX_REPLICATION_FACTOR.into()),
    },
    Key {
        name: ZONES,
        scope: Scope::Topic,
        values: "preferred: replicas as far apart as zones allow; hard: never two in one zone",
        default: "preferred",
        check: |text| matches!(text, "preferred" | "hard"),
    },
    Key {
        name: REBUILD,
        scope: Scope::Cluster,
        values: "on: replicas of lost and emptied nodes are rebuilt elsewhere; off: they wait",
        default: "on",
        check: |text| matches!(text, "on" | "off"),
    },
    Key {
        name: REBUILD_HOLD,
        scope: Scope::Cluster,
        values: "0 to 604800000: how long a node must be down before its replicas are rebuilt",
        default: "600000",
        check: |text| within(text, 0, 7 * 24 * 3_600_000),
    },
    Key {
        name: IN_FLIGHT,
        scope: Scope::Cluster,
        values: "1 to 65536: most partitions that move at a time",
        default: "256",
        check: |text| within(text, 1, 65_536),
    },
    Key {
        name: IN_FLIGHT_PER_NODE,
        scope: Scope::Cluster,
        values: "1 to 65536: most partitions that move to one node at a time",
        default: "64",
        check: |text| within(text, 1, 65_536),
    },
    Key {
        name: IMBALANCE,
        scope: Scope::Cluster,
        values: "0 to 1000: leaders are balanced once a gap exceeds this share of the mean",
        default: "10",
        check: |text| within(text, 0, 1_000),
    },
    Key {
        name: RETURN_HOLD,
        scope: Scope::Cluster,
        values: "0 to 86400000: how long a node must be back before it is given leaders",
        default: "5000",
        check: |text| within(text, 0, 24 * 3_600_000),
    },
];

/// Settings that exist from level 2 of the feature `rivven` on. Before, they are refused as unknown.
pub const LEVEL_2_KEYS: [Key; 1] = [Key {
    name: LEADER_LEASE,
    scope: Scope::Cluster,
    values: "auto: a quarter more than the longest election timeout; 1 to 60000: if that is longer, how long a \
             leader acts after a quorum last confirmed it",
    default: "auto",
    check: |text| text == "auto" || within(text, 1, 60_000),
}];

pub(crate) const IN_SYNC: &str = "in-sync";
pub(crate) const MIN_IN_SYNC: &str = "min-in-sync-replicas";
const ZONES: &str = "zones";
const REBUILD: &str = "rebuild";
const REBUILD_HOLD: &str = "rebuild-hold-ms";
const IN_FLIGHT: &str = "moves-in-flight";
const IN_FLIGHT_PER_NODE: &str = "moves-in-flight-per-node";
const IMBALANCE: &str = "leader-imbalance-percent";
const RETURN_HOLD: &str = "leader-return-hold-ms";
const LEADER_LEASE: &str = "leader-lease-ms";

/// Settings that exist from level 4 of the feature `rivven` on. Before, they are refused as unknown.
pub const LEVEL_4_KEYS: [Key; 8] = [
    Key {
        name: CLIENT_SESSIONS,
        scope: Scope::Cluster,
        values: "0 to 9000: sessions that one client may have open",
        default: "2000",
        check: |text| within(text, 0, 9_000),
    },
    Key {
        name: CLIENT_LEASES,
        scope: Scope::Cluster,
        values: "0 to 90000: leases that one client may have",
        default: "20000",
        check: |text| within(text, 0, 90_000),
    },
    Key {
        name: CLIENT_KEYS,
        scope: Scope::Cluster,
        values: "0 to 1000000000: keys that one client may have",
        default: "1000000",
        check: |text| within(text, 0, MAX_KEYS),
    },
    Key {
        name: CLIENT_BYTES,
        scope: Scope::Cluster,
        values: "0 to 1000000000000: bytes that the keys of one client may have, with their values and 160 for each",
        default: "536870912",
        check: |text| within(text, 0, MAX_BYTES),
    },
    Key {
        name: CLIENT_REQUESTS,
        scope: Scope::Cluster,
        values: "100 to 10000000: requests per second that one client may send to one node, where 4 KiB count as one",
        default: "100000",
        check: |text| within(text, 100, 10_000_000),
    },
    Key {
        name: CLIENT_WATCHES,
        scope: Scope::Cluster,
        values: "0 to 100000: watches that one client may have on one node",
        default: "1000",
        check: |text| within(text, 0, 100_000),
    },
    Key {
        name: TOTAL_KEYS,
        scope: Scope::Cluster,
        values: "0 to 1000000000: number of keys from which on clients can add none",
        default: "10000000",
        check: |text| within(text, 0, MAX_KEYS),
    },
    Key {
        name: TOTAL_BYTES,
        scope: Scope::Cluster,
        values: "0 to 1000000000000: bytes of all keys, counted likewise, from which on clients can add none",
        default: "4294967296",
        check: |text| within(text, 0, MAX_BYTES),
    },
];

pub(crate) const CLIENT_SESSIONS: &str = "client-sessions";
pub(crate) const CLIENT_LEASES: &str = "client-leases";
pub(crate) const CLIENT_KEYS: &str = "client-keys";
pub(crate) const CLIENT_BYTES: &str = "client-bytes";
pub(crate) const CLIENT_REQUESTS: &str = "client-requests-per-second";
pub(crate) const CLIENT_WATCHES: &str = "client-watches";
pub(crate) const TOTAL_KEYS: &str = "total-keys";
pub(crate) const TOTAL_BYTES: &str = "total-bytes";

/// Largest quota of keys.
const MAX_KEYS: u64 = 1_000_000_000;

/// Largest quota of bytes.
const MAX_BYTES: u64 = 1_000_000_000_000;

/// Keys that are known in addition to [`KEYS`], which depends on the feature level.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Later {
    pub(crate) level2: bool,
    pub(crate) level4: bool,
}

/// Prefix of application-defined keys.
const OWN: &str = "x-";

/// Rule for replicas of a partition in the same zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ZoneRule {
    /// Spread replicas as far as possible: no zone holds more replicas of a partition than necessary.
    Preferred,
    /// Never place two replicas in one zone, even if the partition then has fewer replicas.
    Hard,
}

/// Reason for refusing a setting. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SettingError {
    /// The key does not exist, or not at this level. Check its name, or begin it with `x-`.
    #[error("there is no key {key} at this level; check its name, or begin a key of your own with x-")]
    UnknownKey {
        /// Name of the key.
        key: String,
    },
    /// The value is invalid for this key.
    #[error("{key} takes {values}")]
    InvalidValue {
        /// Name of the key.
        key: String,
        /// Valid values.
        values: String,
    },
    /// An application-defined key or value is too long, or there are too many.
    #[error(
        "keys of your own have at most {MAX_SETTING_KEY_LEN} bytes of a-z 0-9 - . and values \
         {MAX_SETTING_VALUE_LEN}, and there are at most {MAX_OWN_SETTINGS}; shorten {key} or remove some"
    )]
    TooMuch {
        /// Name of the key.
        key: String,
    },
}

impl SettingError {
    /// Stable code of the error, for programs.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::UnknownKey { .. } => "unknown-setting",
            Self::InvalidValue { .. } => "invalid-setting",
            Self::TooMuch { .. } => "setting-too-long",
        }
    }
}

impl Settings {
    /// Explicit settings of this level, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let entries = self.0.iter().flat_map(|map| map.iter());
        entries.map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Explicit value of a key at this level.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.as_ref()?.get(key).map(String::as_str)
    }

    /// Returns the settings with the given changes; `None` removes a key.
    ///
    /// # Errors
    /// [`SettingError`].
    pub fn with(
        &self,
        scope: Scope,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<Self, SettingError> {
        let later = Later {
            level2: true,
            level4: true,
        };
        self.with_keys(scope, changes, later)
    }

    /// Same as [`Self::with`]. Keys that are not in `later` are unknown, as in earlier releases.
    pub(crate) fn with_keys(
        &self,
        scope: Scope,
        changes: &BTreeMap<String, Option<String>>,
        later: Later,
    ) -> Result<Self, SettingError> {
        let mut map = self.0.as_deref().cloned().unwrap_or_default();
        for (key, value) in changes {
            match value {
                None => drop(map.remove(key)),
                Some(value) => {
                    check(scope, key, value, later)?;
                    map.insert(key.clone(), value.clone());
                }
            }
        }
        let own = map.keys().filter(|key| key.starts_with(OWN)).count();
        if own > MAX_OWN_SETTINGS {
            let key = changes.keys().next().cloned().unwrap_or_default();
            return Err(SettingError::TooMuch { key });
        }
        Ok(Self((!map.is_empty()).then(|| Arc::new(map))))
    }

    /// Whether commands can have led to these settings.
    pub(crate) fn is_sound(&self, scope: Scope, level2: bool) -> bool {
        let later = Later { level2, level4: true };
        let mut own = 0;
        let sound = self.iter().all(|(key, value)| {
            own += usize::from(key.starts_with(OWN));
            check(scope, key, value, later).is_ok()
        });
        sound && own <= MAX_OWN_SETTINGS && self.0.as_ref().is_none_or(|map| !map.is_empty())
    }

    fn number(&self, key: &str) -> Option<u64> {
        self.get(key)?.parse().ok()
    }

    /// Lease of partition leaders in ms that an operator has set; 0 if none.
    pub(crate) fn leader_lease_ms(&self) -> u64 {
        self.number(LEADER_LEASE).unwrap_or(0)
    }
}

fn check(scope: Scope, key: &str, value: &str, later: Later) -> Result<(), SettingError> {
    if key.starts_with(OWN) {
        let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
        let fits = key.len() <= MAX_SETTING_KEY_LEN && key.bytes().all(plain);
        if !fits || value.len() > MAX_SETTING_VALUE_LEN {
            let key = key.chars().take(MAX_SETTING_KEY_LEN).collect();
            return Err(SettingError::TooMuch { key });
        }
        return Ok(());
    }
    let known = KEYS
        .iter()
        .chain(LEVEL_2_KEYS.iter().filter(|_| later.level2))
        .chain(LEVEL_4_KEYS.iter().filter(|_| later.level4))
        .find(|known| known.name == key && known.scope >= scope);
    let known = known.ok_or_else(|| SettingError::UnknownKey {
        key: key.chars().take(MAX_SETTING_KEY_LEN).collect(),
    })?;
    if !(known.check)(value) {
        return Err(SettingError::InvalidValue {
            key: key.into(),
            values: known.values.into(),
        });
    }
    Ok(())
}

fn within(text: &str, least: u64, most: u64) -> bool {
    // Only the canonical notation is valid, so that equal settings have equal texts.
    let plain = text.bytes().all(|byte| byte.is_ascii_digit()) && (text == "0" || !text.starts_with('0'));
    plain && text.parse().is_ok_and(|number| (least..=most).contains(&number))
}

/// Effective settings of a topic or the cluster: explicit ones, then inherited ones, then defaults.
#[derive(Clone, Copy, Debug)]
pub struct Effective<'a> {
    pub(crate) topic: Option<&'a Settings>,
    pub(crate) cluster: &'a Settings,
}

impl<'a> Effective<'a> {
    /// Effective value of a key; `None` for an unknown key that is not set.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&'a str> {
        let own = self.topic.and_then(|topic| topic.get(key));
        let default = || {
            KEYS.iter()
                .chain(&LEVEL_2_KEYS)
                .chain(&LEVEL_4_KEYS)
                .find(|known| known.name == key)
                .map(|known| known.default)
        };
        own.or_else(|| self.cluster.get(key)).or_else(default)
    }

    fn number(&self, key: &str) -> Option<u64> {
        let own = self.topic.and_then(|topic| topic.number(key));
        own.or_else(|| self.cluster.number(key))
    }

    /// Minimum number of in-sync replicas that a move must keep, or all replicas if the topic has fewer.
    #[must_use]
    pub fn min_in_sync(&self) -> usize {
        let number = self.number(MIN_IN_SYNC).and_then(|number| number.try_into().ok());
        number.unwrap_or(1)
    }

    /// Source of the in-sync replicas. Nodes with a data plane set this when they start.
    #[must_use]
    pub fn in_sync(&self) -> InSyncRule {
        match self.get(IN_SYNC) {
            Some("reported") => InSyncRule::Reported,
            _ => InSyncRule::LiveReplica,
        }
    }

    /// Rule for replicas in the same zone.
    #[must_use]
    pub fn zones(&self) -> ZoneRule {
        match self.get(ZONES) {
            Some("hard") => ZoneRule::Hard,
            _ => ZoneRule::Preferred,
        }
    }

    /// Whether replicas on lost and drained nodes are rebuilt automatically.
    #[must_use]
    pub fn rebuilds(&self) -> bool {
        self.get(REBUILD) != Some("off")
    }

    /// Time in ms that a node must be down before its replicas are rebuilt, without the extension for flapping.
    #[must_use]
    pub fn rebuild_hold_ms(&self) -> u64 {
        self.number(REBUILD_HOLD).unwrap_or(REBUILD_HOLD_MS)
    }

    /// Maximum number of concurrent partition moves.
    #[must_use]
    pub fn moves_in_flight(&self) -> usize {
        let number = self.number(IN_FLIGHT).and_then(|number| number.try_into().ok());
        number.unwrap_or(MOVES_IN_FLIGHT)
    }

    /// Maximum number of concurrent partition moves to one node.
    #[must_use]
    pub fn moves_in_flight_per_node(&self) -> usize {
        let number = self
            .number(IN_FLIGHT_PER_NODE)
            .and_then(|number| number.try_into().ok());
        number.unwrap_or(MOVES_IN_FLIGHT_PER_NODE)
    }

    /// Imbalance that triggers leader balancing, in percent of the mean.
    #[must_use]
    pub fn leader_imbalance_percent(&self) -> u64 {
        self.number(IMBALANCE).unwrap_or(LEADER_IMBALANCE_PERCENT)
    }

    /// Time in ms that a node must be back before it gets leaders, without the extension for flapping.
    #[must_use]
    pub fn leader_return_hold_ms(&self) -> u64 {
        self.number(RETURN_HOLD).unwrap_or(LEADER_RETURN_HOLD_MS)
    }
}

#[cfg(test)]
mod tests;
