//! Methods for services that store records. A service can ask how much disk space it must leave free, ask up to which
//! position a replica holds data, and check an append against the client's quota.

use rivven_partition::TopicId;

use crate::{Cluster, duties::Extent};

impl Cluster {
    /// Space that a service must leave to the Raft log, if it keeps files on the volume of the data directory.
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

    /// Checks an append of `bytes` by `client` against the rate limit `client-appends-per-second`, and returns whether
    /// the append is allowed.
    ///
    /// The append is refused if the client has already exceeded its quota by more than one second's worth of bytes. A
    /// refused append does not count against the quota.
    #[must_use]
    #[deprecated(note = "declare the call with `Cost::APPEND`, or use `Admission::count_append`")]
    pub fn admit_append(&self, client: &str, bytes: usize) -> bool {
        self.0.router.admission().count_append(client, bytes).is_ok()
    }
}
