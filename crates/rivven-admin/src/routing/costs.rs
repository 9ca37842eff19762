//! Memory and quota that the requests of each kind of endpoint take.

use rivven_cluster::transport::admission::Cost;

/// Reads keys or the state of the cluster.
pub(super) const CORE_READ: Cost = Cost::CORE_READ;

/// Changes keys or the cluster.
pub(super) const CORE_WRITE: Cost = Cost::CORE_WRITE;

/// Reads a batch of records of up to 1 MiB. In JSON, a zero byte expands to six bytes.
#[cfg(feature = "streams")]
pub(super) const RECORD_READ: Cost = Cost::READ.building(8 << 20);

/// Appends records. An empty record takes 13 bytes in JSON, and about 200 bytes of memory until it is stored.
#[cfg(feature = "streams")]
pub(super) const RECORD_APPEND: Cost = Cost::APPEND.expanding(16);

/// Reads the offsets of groups. Allows for 20,000 offsets of about 200 bytes each.
#[cfg(feature = "streams")]
pub(super) const GROUP_READ: Cost = Cost::READ.building(4 << 20);

/// Deletes a page of groups. Memory holds their names, and the offsets of the group that is being read.
#[cfg(feature = "streams")]
pub(super) const GROUPS_DELETE: Cost = Cost::WRITE.building(1 << 20);

/// Changes a group, or deletes records.
#[cfg(feature = "streams")]
pub(super) const SERVICE_WRITE: Cost = Cost::WRITE;

/// Queries a state. The reply is usually small. A large reply waits for its memory after it is built.
#[cfg(feature = "states")]
pub(super) const STATE_READ: Cost = Cost::READ;

/// Applies a command to a state. Memory holds the command three times: as JSON, decoded, and encoded for the log.
#[cfg(feature = "states")]
pub(super) const STATE_WRITE: Cost = Cost::WRITE.expanding(16);
