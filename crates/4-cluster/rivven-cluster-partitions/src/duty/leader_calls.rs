//! Refuses the calls of `call_leader` while this node cannot act as the leader of their partition.
//!
//! An error of the handler has an unknown outcome, even that of `Lead::check`. So the node makes the same check before the
//! handler begins. The caller then knows that nothing was done, and follows the leadership.

use std::sync::{Arc, atomic::Ordering};

use rivven_cluster_client::Lapsed;
use rivven_partition::{LeaderEpoch, PartitionState, TopicId};
use rivven_transport::Router;
use rivven_types::internal::lock;

use super::{DutySource, PartitionKey};

impl DutySource {
    /// Makes `router` check the leadership for each call that names a partition.
    #[must_use]
    pub fn guarding(self, router: &Router) -> Arc<Self> {
        let source = Arc::new(self);
        // The node owns the router.
        let weak = Arc::downgrade(&source);
        router.check_leadership(move |called| {
            let source = weak.upgrade().ok_or(Lapsed::Stopped)?;
            Ok(source.check_leadership((TopicId(called.topic), called.number))?)
        });
        source
    }

    fn check_leadership(&self, key: PartitionKey) -> Result<(), Lapsed> {
        let Some(epoch) = self.published.read(|state| self.led_epoch(state, key))? else {
            return Ok(());
        };
        // A program that takes no duties has no `Lead` to check.
        if !self.takes_duties.load(Ordering::Acquire) {
            return Ok(());
        }
        let assignments = self.assignments();
        let flags = assignments.flags(key);
        let opened = lock(&flags.opened).filter(|(opened, _)| *opened == epoch);
        let since = opened.map(|(_, since)| since);
        assignments.check(key, &flags, epoch, since).map(drop)
    }

    /// Epoch in which this node leads a partition. `None` for a shard, whose owner has a check of its own.
    fn led_epoch(
        &self,
        state: &PartitionState,
        (topic, number): PartitionKey,
    ) -> Result<Option<LeaderEpoch>, Lapsed> {
        let map = state.map();
        if map.topic_of(topic).is_some_and(|topic| topic.is_shard_set()) {
            return Ok(None);
        }
        let partition = map.partition_of(topic, number);
        let led = partition.filter(|partition| partition.leader_start() == Some(self.context.start()));
        Ok(Some(led.ok_or(Lapsed::Superseded)?.leader_epoch()))
    }
}
