//! Admission costs: the memory and quota that a request takes, for each kind of endpoint.

use rivven_cluster::transport::admission::Cost;

/// Cost of reading keys or the state of the cluster.
pub(crate) const CORE_READ: Cost = Cost::CORE_READ;

/// Cost of changing keys or the cluster.
pub(crate) const CORE_WRITE: Cost = Cost::CORE_WRITE;

/// Cost of reading a batch of records of up to 1 MiB. The response can be much larger, because a zero byte expands to
/// six bytes in JSON.
#[cfg(feature = "streams")]
pub(crate) const RECORD_READ: Cost = Cost::READ.building(8 << 20);

/// Cost of appending records. The request needs a multiple of its size in memory: an empty record takes 13 bytes in
/// JSON, but about 200 bytes of memory until it is stored.
#[cfg(feature = "streams")]
pub(crate) const RECORD_APPEND: Cost = Cost::APPEND.expanding(16);

/// Cost of reading the offsets of groups. Allows for 20,000 offsets of about 200 bytes each.
#[cfg(feature = "streams")]
pub(crate) const GROUP_READ: Cost = Cost::READ.building(4 << 20);

/// Cost of a request that deletes many groups. The reserved memory holds the names of the groups. It also holds the
/// offsets of a single group, because the groups are read one at a time.
#[cfg(feature = "streams")]
pub(crate) const GROUPS_DELETE: Cost = Cost::WRITE.building(1 << 20);

/// Cost of a join, a heartbeat, a commit or a leave. They count as core calls, as they do for consumers in Rust, because a
/// member loses its partitions if they are throttled. An offset takes 40 bytes in JSON, and 400 until it is stored.
#[cfg(feature = "streams")]
pub(crate) const CONSUMER_STEP: Cost = Cost::CORE_WRITE.expanding(12);

/// Cost of changing a group, or of deleting records.
#[cfg(feature = "streams")]
pub(crate) const SERVICE_WRITE: Cost = Cost::WRITE;

/// Cost of querying a state. No memory is reserved for building the reply, which is usually small. A large reply waits
/// for its share of the memory budget after it is built.
#[cfg(feature = "states")]
pub(crate) const STATE_READ: Cost = Cost::READ;

/// Cost of applying a command to a replicated state. The request needs a multiple of its size in memory, because the
/// command is held in three forms: as JSON, as a decoded value, and as a log entry.
#[cfg(feature = "states")]
pub(crate) const STATE_WRITE: Cost = Cost::WRITE.expanding(16);
