//! Memory and quota that the requests of each kind of endpoint take.

use rivven_cluster::transport::admission::Cost;

/// Reads keys or the state of the cluster.
pub(super) const CORE_READ: Cost = Cost::CORE_READ;

/// Changes keys or the cluster.
pub(super) const CORE_WRITE: Cost = Cost::CORE_WRITE;

/// Reads a batch of records of up to 1 MiB. In JSON, a zero byte takes six.
#[cfg(feature = "streams")]
pub(super) const RECORD_READ: Cost = Cost::READ.building(8 << 20);

/// Appends records. An empty one has 13 bytes in JSON, and about 200 until it is stored.
#[cfg(feature = "streams")]
pub(super) const RECORD_APPEND: Cost = Cost::APPEND.expanding(16);

/// Reads the offsets of groups: about 200 bytes for each of 20,000.
#[cfg(feature = "streams")]
pub(super) const GROUP_READ: Cost = Cost::READ.building(4 << 20);

/// Deletes a page of groups: their names, and the offsets of the one that is being read.
#[cfg(feature = "streams")]
pub(super) const GROUPS_DELETE: Cost = Cost::WRITE.building(1 << 20);

/// Changes a group, or deletes records.
#[cfg(feature = "streams")]
pub(super) const SERVICE_WRITE: Cost = Cost::WRITE;

/// Asks a state. Its reply is usually small, and a large one waits for its memory afterwards.
#[cfg(feature = "states")]
pub(super) const STATE_READ: Cost = Cost::READ;

/// Applies a command to a state. It is held as JSON, decoded, and encoded for the log.
#[cfg(feature = "states")]
pub(super) const STATE_WRITE: Cost = Cost::WRITE.expanding(16);
