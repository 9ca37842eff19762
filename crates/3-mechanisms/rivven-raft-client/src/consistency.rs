//! Consistency of reads.

/// Consistency of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Consistency {
    /// Sees every write acknowledged before the read began, on any node. Costs a round trip to a quorum.
    Linearizable,
    /// Like linearizable, but without the round trip while the leader's lease runs: a quorum has confirmed the
    /// leader recently, and elects no other leader meanwhile. Linearizable as long as the clocks meet the
    /// assumptions of `RaftBuilder::lease_reads`. If lease reads are off or the
    /// lease has expired, the read is linearizable.
    Lease,
    /// Reads this node's replica without any check; it may lag. Costs nothing and works without a leader.
    Stale,
}

/// Result of a read and its position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Read<T> {
    /// Result of the closure.
    pub value: T,
    /// Index of the last applied entry; `None` before the first.
    pub applied_index: Option<u64>,
}

impl<T> Read<T> {
    #[doc(hidden)]
    pub const fn new(value: T, applied_index: Option<u64>) -> Self {
        Self { value, applied_index }
    }
}
