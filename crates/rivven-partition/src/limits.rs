//! Limits of this crate, and the behaviour at each.

pub use rivven_settings::{
    LEADER_IMBALANCE_PERCENT, LEADER_RETURN_HOLD_MS, MAX_OWN_SETTINGS, MAX_REPLICATION_FACTOR,
    MAX_SETTING_KEY_LEN, MAX_SETTING_VALUE_LEN, MOVES_IN_FLIGHT, MOVES_IN_FLIGHT_PER_NODE, REBUILD_HOLD_MS,
};

/// Maximum number of registered nodes, including removed ones; further ones are refused.
pub const MAX_NODES: usize = 10_000;

/// Maximum number of topics; further ones are refused.
pub const MAX_TOPICS: usize = 100_000;

/// Maximum number of partitions over all topics; a topic that would exceed it is refused.
pub const MAX_PARTITIONS: usize = 1_000_000;

/// Maximum number of partitions of one topic.
///
/// With [`MAX_REPLICATION_FACTOR`] the command that creates the topic stays below 3 MiB.
pub const MAX_PARTITIONS_PER_TOPIC: u32 = 16_384;

/// Default number of replicas of a partition.
pub const DEFAULT_REPLICATION_FACTOR: u16 = 3;

/// Maximum length of a topic name in bytes.
pub const MAX_TOPIC_NAME_LEN: usize = 249;

/// Maximum length of a zone name in bytes.
pub const MAX_ZONE_LEN: usize = 255;

/// Maximum boot epoch of a registration; limited because every replica stores one.
pub const MAX_BOOT_EPOCH: u64 = (1 << 32) - 1;

/// Maximum number of data directories used with one node id; further ones are refused, choose another id.
pub const MAX_INSTANCES_PER_NODE: usize = 1_024;

/// Weight of a normal node, in percent.
pub const NORMAL_WEIGHT: u16 = 100;

/// Maximum weight of a node, in percent of a normal one.
pub const MAX_WEIGHT: u16 = 10_000;

/// Maximum number of application endpoints of a node.
pub const MAX_ENDPOINTS: usize = 16;

/// Maximum length of an endpoint name in bytes.
pub const MAX_ENDPOINT_NAME_LEN: usize = 64;

/// Maximum number of partitions that one command changes; a longer batch is refused.
pub const MAX_CHANGES_PER_COMMAND: usize = 16_384;

/// Maximum encoded size of a batch in bytes; longer ones are split. Leaves room for the envelope within the limit of a
/// command (4 MiB).
pub const MAX_BATCH_BYTES: usize = 3 << 20;

/// Number of commands in one page of the history; there are two pages.
pub const HISTORY_COMMANDS: usize = 1_024;

/// Maximum number of changes in one page of the history, unless a single command makes more.
pub(crate) const HISTORY_KEYS: usize = 65_536;

/// Maximum number of recorded unclean elections; the oldest are dropped.
pub(crate) const MAX_UNCLEAN_RECORDS: usize = 256;

/// Maximum length of the reason for an unclean election, in bytes; a longer one is refused.
pub const MAX_REASON_LEN: usize = 256;

/// Maximum number of partitions that one call of [`reconcile`](crate::reconcile) changes. The next call handles the
/// rest. Leaderless partitions come first.
pub(crate) const MAX_CHANGES_PER_RECONCILE: usize = 65_536;

/// Maximum number of nodes whose status one call of [`reconcile`](crate::reconcile) changes. The next call handles the
/// rest.
pub(crate) const MAX_STATUS_CHANGES_PER_RECONCILE: usize = 1_024;

/// Maximum number of leaderships that one call of [`reconcile`](crate::reconcile) moves for balance.
pub(crate) const MAX_LEADER_MOVES_PER_RECONCILE: usize = 1_024;

/// Imbalance in number of leaders that is always tolerated, whatever the mean.
pub(crate) const LEADER_IMBALANCE_MIN: u64 = 2;

/// Default lease of partition leaders in ms, until the controller records a [`LeaderLease`](crate::LeaderLease).
pub const LEADER_LEASE_MS: u64 = 2_000;

/// Maximum lease of partition leaders in ms.
pub const MAX_LEADER_LEASE_MS: u64 = 600_000;

/// Time in ms after a failure within which another failure counts as flapping.
pub(crate) const FLAP_MEMORY_MS: u64 = 3_600_000;

/// Maximum number of counted flaps. Each doubles the time that the node must be back before it gets leaders.
pub const MAX_FLAPS: u32 = 6;

/// Maximum number of flaps that delay rebuilding replicas. Each doubles the delay, up to eightfold.
pub(crate) const MAX_REBUILD_FLAPS: u32 = 3;
