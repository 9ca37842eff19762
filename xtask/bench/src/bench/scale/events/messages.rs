//! Messages between the benchmark and its processes of clients, each one line of JSON.
//!
//! A point in time is a reading of [`now`], which is the same clock in all processes.

use std::{net::SocketAddr, ops::Range, path::PathBuf, time::Duration};

use nix::time::ClockId;
use serde::{Deserialize, Serialize};

/// First line of a process, once all its clients have connected.
pub(super) const CONNECTED: &str = "connected";

/// Time on the monotonic clock of the machine. An `Instant` cannot be sent to another process.
pub(super) fn now() -> Duration {
    ClockId::CLOCK_MONOTONIC
        .now()
        .map_or(Duration::ZERO, Duration::from)
}

/// Task of one process of clients.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) target: Target,
    pub(super) load: Load,
    /// Numbers of this process's clients.
    pub(super) numbers: Range<u32>,
    /// Whether the process yields the cores to the servers.
    pub(super) has_low_priority: bool,
}

/// System that the clients connect to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Target {
    Nodes {
        seeds: Vec<String>,
        carrier: String,
        /// Directories of the certificates, which the clients use in turn.
        certificates: Vec<PathBuf>,
    },
    Etcd {
        members: Vec<SocketAddr>,
        tls_dir: Option<PathBuf>,
    },
}

/// Work of all clients.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Load {
    pub(super) clients: u32,
    pub(super) write: Write,
    /// Interval of the writes of one client.
    pub(super) interval: Duration,
    /// Whether each client holds a lock, and some also have a lease, a membership or a watch.
    pub(super) holds_locks: bool,
}

/// Kind of write that a client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Write {
    Put,
    Append,
    Command,
}

/// Request for the [`Journal`] of a process.
///
/// The process answers when each of its clients has completed a write that it sent after `after`, its watch has
/// delivered such a write, and it holds again what it had lost by then. If that takes too long, the answer is an error.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) after: Duration,
    /// Whether all clients write at `after`, in addition to their usual writes.
    pub(super) is_burst: bool,
}

/// Observations of clients since the previous request.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) writes: Vec<Written>,
    pub(super) losses: Vec<Loss>,
    /// Longest time from the first attempt of a put until a watch delivered it.
    pub(super) longest_delivery: Duration,
}

/// Completed write.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Written {
    pub(super) client: u32,
    /// Start of the first attempt.
    pub(super) began: Duration,
    /// Start of the attempt that succeeded.
    pub(super) sent: Duration,
    pub(super) ended: Duration,
    /// Number of attempts that returned an error.
    pub(super) errors: u32,
}

/// Something that a client has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Loss {
    Lock,
    Lease,
    Membership,
    /// A watch has ended, or has skipped a change.
    Changes,
}

impl Journal {
    pub(super) fn append(&mut self, other: Self) {
        self.writes.extend(other.writes);
        self.losses.extend(other.losses);
        self.longest_delivery = self.longest_delivery.max(other.longest_delivery);
    }
}
