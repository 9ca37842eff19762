//! Methods with which `rivven-log` and `rivven-group`, or programs like them, appear in the status and share a quota.

use rivven_partition::TopicId;

use crate::{Cluster, Extent, GroupStatus, ProblemKind, StoreStatus, TopicStatus};

impl Cluster {
    /// Reports the size of this node's records for [`Self::health`], which raises `store-nearly-full` in time. The 200
    /// topics with the most lag and bytes are kept.
    ///
    /// `ignored` describes a limit of retention that has no effect, for the problem `retention-ignored`.
    pub fn report_store(&self, store: StoreStatus, topics: Vec<TopicStatus>, ignored: Option<String>) {
        let context = &self.0.context;
        context.streams.set_store(store, topics, &context.problems);
        context.problems.note(ProblemKind::RetentionIgnored, ignored);
    }

    /// Reports this node's part of the figures of consumer groups for [`Self::health`]. The 200 with the most lag are
    /// kept.
    ///
    /// `stalled` describes a group that makes no progress, for the problem `group-stalled`.
    pub fn report_groups(&self, groups: Vec<GroupStatus>, stalled: Option<String>) {
        self.0.context.streams.set_groups(groups);
        self.0.context.problems.note(ProblemKind::GroupStalled, stalled);
    }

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
