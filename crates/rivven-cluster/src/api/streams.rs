//! Methods for services that store records. A service can ask how much disk space it must leave free, and up to which
//! position a replica holds data.

use rivven_partition::TopicId;

use crate::{Cluster, duties::Extent};

impl Cluster {
    /// Space that a service must leave to the Raft log, if it keeps files on the volume of the data directory.
    #[doc(hidden)]
    #[must_use]
    pub fn disk_reserve(&self) -> rivven_raft::storage::DiskReserve {
        self.0.context.disk_reserve()
    }

    /// Returns the positions up to which this node's replica of a partition holds data. `replica` is the topic and the
    /// partition number. See [`DataPlane::extent`](crate::DataPlane::extent).
    #[must_use]
    pub fn extent(&self, replica: (TopicId, u32)) -> Option<Extent> {
        self.0.plane()?.extent(replica)
    }
}
