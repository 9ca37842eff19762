//! Limits that apply to every network, in memory and over QUIC, so callers get the same errors.

pub(crate) mod fair;
pub(crate) mod flow;
pub(crate) mod keyed;
pub(crate) mod pause;

use std::time::Duration;

/// Longest code and longest message of a rejection, in bytes; longer ones are cut.
pub(crate) const MAX_REJECTION_TEXT: usize = 4 << 10;

/// Calls of one method and key in flight to one peer; further ones wait.
pub const MAX_IN_FLIGHT: usize = 256;

/// Calls that the methods of this project may have in flight together, beyond [`MAX_IN_FLIGHT`].
pub(crate) const RESERVED_IN_FLIGHT: usize = 32;

/// Calls of one method and key that may wait for a permit, and calls that may wait for a connection to one peer; further
/// ones are refused as overloaded. More calls of handlers may wait.
pub const MAX_WAITING: usize = 1_024;

/// Time without a packet after which a connection is considered lost.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Longest duration of a call, whatever its deadline: one hour.
///
/// After that, the caller gets [`CallError::Deadline`](crate::CallError::Deadline) and the handler is
/// stopped.
pub const MAX_CALL_TIME: Duration = Duration::from_hours(1);
