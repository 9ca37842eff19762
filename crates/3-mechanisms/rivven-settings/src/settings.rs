//! Settings of the cluster, which topics can override.

use std::{collections::BTreeMap, sync::Arc};

use rivven_types::explain;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    LEADER_IMBALANCE_PERCENT, LEADER_RETURN_HOLD_MS, MAX_OWN_SETTINGS, MAX_SETTING_KEY_LEN,
    MAX_SETTING_VALUE_LEN, MOVES_IN_FLIGHT, MOVES_IN_FLIGHT_PER_NODE, REBUILD_HOLD_MS,
    keys::{
        CLIENT_APPENDS, COPY_RATE, GROUP_RETENTION, IMBALANCE, IN_FLIGHT, IN_FLIGHT_PER_NODE, IN_SYNC, Key,
        LEADER_LEASE, MAJORITY, MIN_IN_SYNC, REBUILD, REBUILD_HOLD, RETENTION_SIZE, RETENTION_TIME,
        RETURN_HOLD, STATE_SIZE, Scope, ZONES,
    },
    units,
};

/// Explicit settings of one level: the cluster or a topic. A topic inherits missing keys from the cluster, and the
/// cluster uses the defaults.
///
/// Valid keys are those of [`Key::up_to`], and all that begin with `x-`, which are reserved for the application.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Settings(Option<Arc<BTreeMap<String, String>>>);

/// Keys that a command can set.
#[derive(Clone, Copy, Debug)]
pub struct Known {
    /// Whether the map has a lease, with which the keys of level 2 begin.
    pub level2: bool,
    /// Whether the command is that of level 4.
    pub level4: bool,
    /// Finalised feature level, which decides for all other keys.
    pub finalized: u32,
}

impl Known {
    const ALL: Self = Self::at(u32::MAX);

    const fn at(finalized: u32) -> Self {
        Self {
            level2: true,
            level4: true,
            finalized,
        }
    }

    const fn has(self, key: &Key) -> bool {
        match key.level {
            2 => self.level2,
            4 => self.level4,
            level => level <= self.finalized,
        }
    }
}

/// Setting that makes a new topic a set of shards, with its only value. It is in no table of settings, because nobody can
/// set it for the cluster, or change it later.
const SHARDS: (&str, &str) = ("shards", "true");

/// Level of the feature `rivven` from which on [`SHARDS`] is known.
const SHARDS_LEVEL: u32 = 9;

/// Level of the feature `rivven` from which on `min-in-sync-replicas` can be `majority`, which is its default.
pub const MAJORITY_LEVEL: u32 = 10;

/// Prefix of application-defined keys.
const OWN: &str = "x-";

/// Source of the in-sync replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InSyncRule {
    /// Replicas hold only metadata: every live assigned replica counts as in sync.
    #[default]
    LiveReplica,
    /// Leaders report the in-sync replicas. The controller only removes failed nodes.
    Reported,
}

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
    UnknownKey {
        /// Name of the key.
        key: String,
    },
    /// The value is invalid for this key.
    InvalidValue {
        /// Name of the key.
        key: String,
        /// Valid values.
        values: String,
    },
    /// An application-defined key or value is too long, or there are too many.
    TooMuch {
        /// Name of the key.
        key: String,
    },
}

/// Remedy for a key that exists, but not at the finalised level.
const FINALIZE: &str = "upgrade all nodes, and finalise the level that `rivven-node feature list` offers";

/// Scope of `key`, if any feature level has it.
fn scope_of(key: &str) -> Option<Scope> {
    Key::ALL.iter().find(|row| row.name == key).map(|row| row.scope)
}

explain! {
    impl SettingError -> &'static str {
        Self::UnknownKey { key } if scope_of(key) == Some(Scope::Topic) =>
            UNKNOWN_SETTING("{key} needs a higher feature level")
            remedy("{FINALIZE}"),
        Self::UnknownKey { key } if scope_of(key) == Some(Scope::Cluster) =>
            UNKNOWN_SETTING("{key} is a setting of the whole cluster, and may need a higher feature level")
            remedy("set it with `rivven-node settings set`. If that is refused, {FINALIZE}"),
        // Only here is `x-` advised: a known key with it would be accepted, and do nothing.
        Self::UnknownKey { key } => UNKNOWN_SETTING("there is no key {key} at this level")
            remedy("check its name, or begin a key of your own with x-"),
        Self::InvalidValue { key, values } => INVALID_SETTING("{key} takes {values}"),
        Self::TooMuch { key } => SETTING_TOO_LONG(
                "keys of your own have at most {MAX_SETTING_KEY_LEN} bytes of a-z 0-9 - . and values \
                 {MAX_SETTING_VALUE_LEN}, and there are at most {MAX_OWN_SETTINGS}",
            )
            remedy("shorten {key} or remove some"),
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
        self.with_keys(scope, changes, Known::ALL)
    }

    /// Explicit value of a setting with units, in milliseconds or bytes; [`u64::MAX`] for `unlimited`. `None` for any
    /// other key.
    #[must_use]
    pub fn quantity(&self, key: &str) -> Option<u64> {
        match key {
            RETENTION_TIME | GROUP_RETENTION => units::millis(self.get(key)?),
            RETENTION_SIZE | CLIENT_APPENDS | STATE_SIZE | COPY_RATE => units::bytes(self.get(key)?),
            _ => None,
        }
    }

    fn number(&self, key: &str) -> Option<u64> {
        self.get(key)?.parse().ok()
    }

    /// Same as [`Settings::with`]. Keys that are not in `known` are unknown.
    ///
    /// # Errors
    /// [`SettingError`].
    #[doc(hidden)]
    pub fn with_keys(
        &self,
        scope: Scope,
        changes: &BTreeMap<String, Option<String>>,
        known: Known,
    ) -> Result<Self, SettingError> {
        let mut map = self.0.as_deref().cloned().unwrap_or_default();
        for (key, value) in changes {
            match value {
                None => drop(map.remove(key)),
                Some(value) => {
                    check(scope, key, value, known)?;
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
    #[doc(hidden)]
    #[must_use]
    pub fn is_sound(&self, scope: Scope, level2: bool) -> bool {
        let known = Known { level2, ..Known::ALL };
        let mut own = 0;
        let sound = self.iter().all(|(key, value)| {
            own += usize::from(key.starts_with(OWN));
            check(scope, key, value, known).is_ok()
        });
        sound && own <= MAX_OWN_SETTINGS && self.0.as_ref().is_none_or(|map| !map.is_empty())
    }

    /// Whether these are the settings of a set of shards.
    #[doc(hidden)]
    #[must_use]
    pub fn has_shards(&self) -> bool {
        self.get(SHARDS.0).is_some()
    }

    /// Lease of partition leaders in ms that an operator has set; 0 if none.
    #[doc(hidden)]
    #[must_use]
    pub fn leader_lease_ms(&self) -> u64 {
        self.number(LEADER_LEASE).unwrap_or(0)
    }
}

fn check(scope: Scope, key: &str, value: &str, known: Known) -> Result<(), SettingError> {
    if key.starts_with(OWN) {
        let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
        let fits = key.len() <= MAX_SETTING_KEY_LEN && key.bytes().all(plain);
        if !fits || value.len() > MAX_SETTING_VALUE_LEN {
            let key = key.chars().take(MAX_SETTING_KEY_LEN).collect();
            return Err(SettingError::TooMuch { key });
        }
        return Ok(());
    }
    if (key, value) == SHARDS && scope == Scope::Topic && known.finalized >= SHARDS_LEVEL {
        return Ok(());
    }
    if (key, value) == (MIN_IN_SYNC, MAJORITY) && known.finalized >= MAJORITY_LEVEL {
        return Ok(());
    }
    let row = Key::ALL
        .iter()
        .find(|row| row.name == key && row.scope >= scope && known.has(row));
    let row = row.ok_or_else(|| SettingError::UnknownKey {
        key: key.chars().take(MAX_SETTING_KEY_LEN).collect(),
    })?;
    if !(row.check)(value) {
        return Err(SettingError::InvalidValue {
            key: key.into(),
            values: row.values.into(),
        });
    }
    Ok(())
}

/// Effective settings of a topic or the cluster: explicit ones, then inherited ones, then defaults.
#[derive(Clone, Copy, Debug)]
pub struct Effective<'a> {
    topic: Option<&'a Settings>,
    cluster: &'a Settings,
    /// Number of replicas of which a majority must be in sync; `None` if one replica counts as the majority.
    replicas: Option<usize>,
}

impl<'a> Effective<'a> {
    /// Settings of a `topic` in a `cluster`, or of the cluster itself.
    #[must_use]
    pub const fn new(topic: Option<&'a Settings>, cluster: &'a Settings) -> Self {
        Self {
            topic,
            cluster,
            replicas: None,
        }
    }

    /// The same settings for a partition with this many `replicas`, in a cluster that requires majorities. They have an
    /// effect only if replicas hold data.
    #[must_use]
    pub fn with_majority_of(self, replicas: usize) -> Self {
        let replicas = (self.in_sync() == InSyncRule::Reported).then_some(replicas);
        Self { replicas, ..self }
    }

    /// Effective value of a key; `None` for an unknown key that is not set.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&'a str> {
        let own = self.topic.and_then(|topic| topic.get(key));
        let default = || match Key::ALL.iter().find(|row| row.name == key)?.default {
            MAJORITY if self.replicas.is_none() => Some("1"),
            default => Some(default),
        };
        own.or_else(|| self.cluster.get(key)).or_else(default)
    }

    fn number(&self, key: &str) -> Option<u64> {
        let own = self.topic.and_then(|topic| topic.number(key));
        own.or_else(|| self.cluster.number(key))
    }

    /// Minimum number of in-sync replicas with which a write is acknowledged. A move keeps as many in sync, or all
    /// replicas if the topic has fewer.
    #[must_use]
    pub fn min_in_sync(&self) -> usize {
        let number = self.get(MIN_IN_SYNC).and_then(|text| text.parse().ok());
        number.unwrap_or_else(|| self.replicas.map_or(1, |replicas| replicas / 2 + 1))
    }

    /// Whether [`Self::min_in_sync`] follows the number of replicas.
    #[must_use]
    pub fn needs_majority(&self) -> bool {
        self.replicas.is_some() && self.get(MIN_IN_SYNC) == Some(MAJORITY)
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

    /// Rate at which a data plane should send stored data to other replicas. `None` leaves that to each node.
    #[must_use]
    pub fn copy_bytes_per_second(&self) -> Option<u64> {
        self.cluster.quantity(COPY_RATE)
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
