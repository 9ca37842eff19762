//! [`Position`]: end of the data of a replica.

use serde::{Deserialize, Serialize};

use crate::LeaderEpoch;

/// End of the data that a replica has stored. Of two replicas, the one with the greater position has all acknowledged
/// data that the other has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Position {
    /// Epoch of the leader that accepted the last record; not that of a later leader that only copied it.
    pub epoch: LeaderEpoch,
    /// Offset after the last record, in any unit that all replicas share.
    pub offset: u64,
}

impl Position {
    /// Position of a replica without data.
    pub const EMPTY: Self = Self::new(LeaderEpoch(0), 0);

    /// Position at `offset`, after a record that was accepted in `epoch`.
    #[must_use]
    pub const fn new(epoch: LeaderEpoch, offset: u64) -> Self {
        Self { epoch, offset }
    }
}
