//! [`ReadOptions`]: what a [`Kv`](super::Kv) passes to its backend with each read.

use std::time::Duration;

use rivven_raft_client::Consistency;

/// Consistency and time limit of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadOptions {
    pub(super) consistency: Consistency,
    pub(super) timeout: Duration,
}
