//! [`LogOptions`]: sizes, limits, owner and writer of a log.

use std::{fmt, time::Duration};

use rivven_types::{ClusterId, InstanceId, NodeId};

/// Options of a [`RedbLogStore`](crate::RedbLogStore). The defaults suit a control plane.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Page cache of the file in bytes. Default 4 MiB, sane from 1 MiB to 256 MiB. A purged log is small, and most
    /// reads are served from the tail.
    pub cache_bytes: usize,
    /// Encoded size of the newest entries kept in memory for readers (the tail), in bytes. Default 8 MiB. Followers
    /// that lag further behind are served from the file. Entries that are not durable yet are always kept.
    ///
    /// The journal grows to this size too: to at most 48 MiB, or 8 MiB on a volume of less than 4 GiB. Entries that are
    /// purged while they are in the journal are written once instead of twice.
    pub tail_bytes: usize,
    /// Upper limit for unfinished operations: queued, or written but not completed. Default 4,096; further callers
    /// wait.
    pub queue_len: usize,
    /// Upper limit for the bytes of unfinished operations. Default 64 MiB; further callers wait. Each operation counts
    /// as at least `queue_bytes / queue_len`.
    pub queue_bytes: usize,
    /// Size in bytes at which a transaction accepts no further operations. Default 1 MiB. A larger value shares an
    /// fsync among more entries, but delays the first of them.
    pub batch_bytes: usize,
    /// Number of entries at which a transaction accepts no further operations. Default 4,096.
    pub batch_entries: usize,
    /// Idle time after which a committed id is written in a transaction of its own, if no other operation has included
    /// it. Default 1 s. A shorter time costs syncs on an idle node. With a longer time, a node knows less about
    /// committed entries after a power cut, until the leader tells it.
    ///
    /// No effect with [`WriterMode::Inline`], which writes the id when the log is closed.
    pub committed_flush: Duration,
    /// Upper limit for an encoded entry. Default 8 MiB. An append with a larger entry is rejected as a whole.
    pub max_entry_bytes: usize,
    /// Owner of the log: recorded in a new log, compared with the recorded owner of an existing one. Default: no owner,
    /// no check.
    pub owner: Option<LogOwner>,
    /// Thread that writes. Default: a thread of the store.
    pub writer: WriterMode,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 4 << 20,
            tail_bytes: 8 << 20,
            queue_len: 4096,
            queue_bytes: 64 << 20,
            batch_bytes: 1 << 20,
            batch_entries: 4096,
            committed_flush: Duration::from_secs(1),
            max_entry_bytes: 8 << 20,
            owner: None,
            writer: WriterMode::default(),
        }
    }
}

/// Thread that executes the operations of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriterMode {
    /// Thread named `rivven-raft-log`, started by the store and joined when the store is dropped.
    #[default]
    Thread,
    /// The calling thread, before the call returns: deterministic, without group commit. For simulations, and for tests
    /// with tokio's clock paused, because a paused clock advances while only the writer thread works.
    Inline,
}

/// Node that a log belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOwner {
    /// Cluster of the node.
    pub cluster: ClusterId,
    /// Id of the node in the cluster.
    pub node: NodeId,
    /// Id of the node's data directory.
    pub instance: InstanceId,
}

impl fmt::Display for LogOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cluster,
            node,
            instance,
        } = self;
        write!(f, "node {node} of cluster {cluster}, instance {instance}")
    }
}
