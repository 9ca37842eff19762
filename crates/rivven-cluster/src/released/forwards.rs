//! [`Forwards`]: a service that passes on the rows from the deprecated methods for reporting records and groups.

use std::sync::{Arc, Mutex};

use rivven_transport_rpc::internal::lock;

use crate::{
    Cluster, GroupStatus, ProblemKind, StoreStatus, TopicStatus, WeakCluster,
    services::{BuiltInRows, Service, ServiceBudget, ServiceReport},
};

/// A disk with this much free space never counts as nearly full. A small disk counts as nearly full when less than a
/// tenth of it is free.
const AMPLE_BYTES: u64 = 1 << 30;

/// Rows that were last passed to the deprecated reporting methods.
pub(super) struct Forwards(pub(super) Arc<Mutex<BuiltInRows>>);

impl Service for Forwards {
    fn name(&self) -> &str {
        "rivven-forwards"
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        let mut report = ServiceReport::default();
        report.built_in = lock(&self.0).clone();
        report
    }
}

impl Cluster {
    /// Reports the size of this node's records for [`Self::health`], which raises `store-nearly-full` in time. The 200
    /// topics with the most lag and bytes are kept.
    ///
    /// `ignored` describes a retention limit that has no effect, and raises the problem `retention-ignored`.
    #[deprecated(since = "0.1.4", note = "return the rows and findings from `Service::report`")]
    pub fn report_store(&self, store: StoreStatus, topics: Vec<TopicStatus>, ignored: Option<String>) {
        let space = store.free_bytes.zip(store.disk_bytes);
        let low = space.filter(|(free, size)| *free < AMPLE_BYTES.min(size / 10));
        let message = |(free, size): (u64, u64)| {
            let [free, size, used] = [free, size, store.bytes].map(|bytes| bytes >> 20);
            format!(
                "the disk of its records has {free} of {size} MiB left, and they take {used} MiB; free some space, or \
                 lower `retention-time` or `retention-size` of the topics"
            )
        };
        let problems = &self.0.context.problems;
        problems.note(ProblemKind::StoreNearlyFull, low.map(message));
        problems.note(ProblemKind::RetentionIgnored, ignored);
        let mut rows = lock(&self.0.forwarded);
        rows.store = Some(store);
        rows.topics = topics;
    }

    /// Reports this node's part of the figures of consumer groups for [`Self::health`]. The 200 groups with the most
    /// lag are kept.
    ///
    /// `stalled` describes a group that makes no progress, for the problem `group-stalled`.
    #[deprecated(since = "0.1.4", note = "return the rows and findings from `Service::report`")]
    pub fn report_groups(&self, groups: Vec<GroupStatus>, stalled: Option<String>) {
        lock(&self.0.forwarded).groups = groups;
        self.0.context.problems.note(ProblemKind::GroupStalled, stalled);
    }
}

impl WeakCluster {
    /// Raises the problem `data-set-aside`: the data plane keeps data that its leader lacks. `None` clears the problem.
    /// `message` should name the data, and say how to bring it back or drop it.
    #[deprecated(since = "0.1.4", note = "return the finding from `Service::report`")]
    pub fn set_data_set_aside(&self, message: Option<&str>) {
        if let Some(cluster) = self.upgrade() {
            let problems = &cluster.0.context.problems;
            problems.note(ProblemKind::DataSetAside, message.map(str::to_owned));
        }
    }
}
