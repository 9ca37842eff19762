//! Limits and defaults of the settings.

/// Maximum number of replicas of a partition.
pub const MAX_REPLICATION_FACTOR: u16 = 15;

/// Maximum length of a setting's key in bytes.
pub const MAX_SETTING_KEY_LEN: usize = 64;

/// Maximum length of a setting's value in bytes.
pub const MAX_SETTING_VALUE_LEN: usize = 1_024;

/// Maximum number of application-defined settings per topic or cluster.
pub const MAX_OWN_SETTINGS: usize = 64;

/// Imbalance that triggers leader balancing, in percent of the mean.
///
/// Balancing continues below this threshold, and the difference prevents leaderships from oscillating.
pub const LEADER_IMBALANCE_PERCENT: u64 = 10;

/// Time in ms that a node must be back before balancing gives it leaders, so that a flapping node gets none.
pub const LEADER_RETURN_HOLD_MS: u64 = 5_000;

/// Default time in ms that a node must be down before its replicas are rebuilt elsewhere.
pub const REBUILD_HOLD_MS: u64 = 600_000;

/// Default maximum number of concurrent partition moves.
pub const MOVES_IN_FLIGHT: usize = 256;

/// Default maximum number of concurrent partition moves to one node.
pub const MOVES_IN_FLIGHT_PER_NODE: usize = 64;
