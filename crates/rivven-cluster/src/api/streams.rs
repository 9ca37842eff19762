//! Methods with which services read the extent of a replica, and share a quota.

use rivven_partition::TopicId;

use crate::{Cluster, Extent};

impl Cluster {
    /// [`DataPlane::extent`](crate::DataPlane::extent) of a replica on this node.
    #[must_use]
    pub fn extent(&self, replica: (TopicId, u32)) -> Option<Extent> {
        self.0.plane()?.extent(replica)
    }

    /// Counts an append of `client` against the setting `client-appends-per-second`. Returns `false`, and counts
    /// nothing, while the client is more than a second ahead of that rate.
    #[must_use]
    pub fn admit_append(&self, client: &str, bytes: usize) -> bool {
        let published = &self.0.published;
        match published.read(|state| state.map().settings().quantity("client-appends-per-second")) {
            None | Some(u64::MAX) => true,
            Some(rate) => self.0.context.streams.admit(client, bytes as u64, rate),
        }
    }
}
