//! [`Forwards`]: a service that supports the deprecated methods `report_store` and `report_groups`. It puts the rows
//! that were passed to these methods into the node's status.

use std::sync::{Arc, Mutex};

use rivven_types::internal::lock;

use crate::{
    Cluster, GroupStatus, ProblemKind, StoreStatus, TopicStatus, WeakCluster,
    services::{BuiltInRows, Service, ServiceBudget, ServiceReport},
};

/// A disk counts as nearly full if its free space is below both this many bytes and a tenth of the disk's size.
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
    /// Supplies the size of this node's record store and of its topics to [`Self::health`]. Raises the problem
    /// `store-nearly-full` if the store's disk is running out of space.
    ///
    /// At most 200 topics are kept. Topics with more lag are preferred, and then larger topics.
    ///
    /// If a retention limit has no effect, describe it in `ignored`. This raises the problem `retention-ignored`.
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

    /// Supplies this node's statistics about consumer groups to [`Self::health`]. At most 200 groups are kept. Groups
    /// with members are preferred, and then groups with more lag.
    ///
    /// If a group makes no progress, describe it in `stalled`. This raises the problem `group-stalled`.
    #[deprecated(since = "0.1.4", note = "return the rows and findings from `Service::report`")]
    pub fn report_groups(&self, groups: Vec<GroupStatus>, stalled: Option<String>) {
        lock(&self.0.forwarded).groups = groups;
        self.0.context.problems.note(ProblemKind::GroupStalled, stalled);
    }
}

impl WeakCluster {
    /// Raises the problem `data-set-aside`, which means that a replica on this node has set aside data that the
    /// partition's leader lacks. `message` should name the data, and say how to restore or discard it. Pass `None` to
    /// clear the problem.
    #[deprecated(since = "0.1.4", note = "return the finding from `Service::report`")]
    pub fn set_data_set_aside(&self, message: Option<&str>) {
        if let Some(cluster) = self.upgrade() {
            let problems = &cluster.0.context.problems;
            problems.note(ProblemKind::DataSetAside, message.map(str::to_owned));
        }
    }
}
