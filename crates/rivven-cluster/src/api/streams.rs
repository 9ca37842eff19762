//! Methods with which services read the extent of a replica, and share a quota.

use rivven_partition::TopicId;

use crate::{Cluster, Extent};

impl Cluster {
    /// Space that a service must leave to the Raft log, if it keeps files on the volume of the data directory.
    #[must_use]
    pub fn disk_reserve(&self) -> rivven_raft::DiskReserve {
        self.0.context.disk_reserve()
    }

    /// [`DataPlane::extent`](crate::DataPlane::extent) of a replica on this node.
    #[must_use]
    pub fn extent(&self, replica: (TopicId, u32)) -> Option<Extent> {
        self.0.plane()?.extent(replica)
    }

    /// Counts an append of `client` against the setting `client-appends-per-second`. Returns `false`, and counts
    /// nothing, while the client is more than a second ahead of that rate.
    #[must_use]
    #[deprecated(note = "declare the call with `Cost::APPEND`, or use `Admission::count_append`")]
    pub fn admit_append(&self, client: &str, bytes: usize) -> bool {
        self.0.router.admission().count_append(client, bytes).is_ok()
    }
}
