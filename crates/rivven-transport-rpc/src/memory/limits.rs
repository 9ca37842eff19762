//! Limits of the in-process network, in addition to those of every network.

use std::time::Duration;

pub(super) use crate::{limits::IDLE_TIMEOUT, method::max_frame};

/// Bytes of a frame without its body, as counted for bandwidth.
pub(super) const FRAME_OVERHEAD: usize = 20;

/// Interval at which a call checks whether a lost connection can be restored.
pub(super) const RECONNECT: Duration = Duration::from_millis(50);

/// Frames on their way to one node. Further frames are dropped, as by a full socket buffer, and counted in
/// [`MemoryStats::overflowed`](super::MemoryStats::overflowed).
pub(super) const MAX_UNDER_WAY: usize = 65_536;

/// Delay before a lost frame of a stream is sent again.
pub(super) const RETRANSMIT: Duration = Duration::from_millis(50);

/// Frames of a stream on their way; at this limit the writer waits for the reader.
pub(super) const STREAM_FRAMES: usize = 256;
