//! [`Group::evict`]: lets an operator remove a member from its group.

use std::time::Duration;

use rivven_cluster::Consistency;
use tokio::time::{Instant, sleep};

use super::Group;
use crate::{
    error::GroupError,
    record::{Record, member_key},
    types::MemberId,
    wire::Step,
};

/// Maximum time to wait for an evicted member to leave. It exceeds the default session timeout of the profile `lan`.
const WAIT: Duration = Duration::from_secs(7);

/// Interval at which the eviction request is repeated while waiting for the member to leave. The repeats are needed
/// because evictions are not stored, so a new coordinator would not know of the first request.
const INTERVAL: Duration = Duration::from_millis(200);

impl Group {
    /// Stops the member `name` with [`GroupError::Evicted`]. The member's partitions move once it
    /// has released them, or once its session has ended. The evicted process can join again after a restart.
    ///
    /// Returns whether the member has left within 7 s. Fails with [`GroupError::UnknownMember`] if there is no such
    /// member.
    pub async fn evict(&self, name: &str) -> Result<bool, GroupError> {
        let deadline = Instant::now() + WAIT;
        let evicted = self.member(name).await?.ok_or(GroupError::UnknownMember)?.id;
        // The request needs the id of the member's process. That id is missing if the process has stopped and the
        // member's partitions are reserved for its restart. The coordinator then ignores the id, so pass the member's
        // name as a placeholder.
        let member = MemberId::named(name, evicted.as_deref().unwrap_or(name));
        while Instant::now() < deadline {
            Box::pin(self.step(&member, Step::Evict)).await?;
            sleep(INTERVAL).await;
            let is_successor = |record: Record| record.id.is_some() && record.id != evicted;
            if self.member(name).await?.is_none_or(is_successor) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn member(&self, name: &str) -> Result<Option<Record>, GroupError> {
        let key = member_key(&self.name, name);
        let entry = self.link.kv.get(&key, Consistency::Linearizable).await?;
        entry.map(|entry| Record::decode(&key, &entry.value)).transpose()
    }
}
