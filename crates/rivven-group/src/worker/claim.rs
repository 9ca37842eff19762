//! [`Claim`]: one partition of a worker.

use std::sync::Arc;

use tokio::time::Instant;

use super::{shared::Shared, state::Standing};
use crate::{
    error::GroupError,
    lock,
    offsets::puts,
    record::Record,
    types::{Offset, PartitionId},
};

/// Ownership of one partition. From [`Worker::next`](crate::Worker::next).
///
/// Work until it [is revoked](Self::is_revoked), commit, and drop it: that lets the next owner begin. A claim that is
/// dropped earlier, as by a panic, is offered to this worker again after a second.
#[derive(Debug)]
pub struct Claim {
    pub(super) shared: Arc<Shared>,
    pub(super) partition: PartitionId,
    pub(super) token: u64,
    pub(super) topic: Option<String>,
}

impl Claim {
    /// Partition or shard.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        self.partition
    }

    /// Name of the topic; `None` for a shard.
    #[must_use]
    pub fn topic(&self) -> Option<&str> {
        self.topic.as_deref()
    }

    /// Fencing token: higher than that of every earlier owner of the partition in this group. Send it with each request
    /// to a protected resource, which must refuse lower ones than it has seen.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.token
    }

    /// Checks that no other worker can own the partition. Needs no message. Only the token protects what happens after
    /// the check, and while the whole machine is suspended.
    ///
    /// # Errors
    /// [`GroupError::Fenced`], from then on: the session or the time for the revocation is over.
    pub fn check(&self) -> Result<(), GroupError> {
        match self.standing() {
            Standing::Assigned | Standing::Revoked => Ok(()),
            Standing::Lost => Err(GroupError::Fenced),
        }
    }

    /// Whether the work has to end, because the partition is to move or [`Self::check`] fails.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.standing() != Standing::Assigned
    }

    /// Waits until [`Self::is_revoked`]. Cancel safety: a dropped future has no effect.
    pub async fn revoked(&self) {
        let mut changes = self.shared.changes.subscribe();
        while !self.is_revoked() {
            // The sender lives as long as this claim.
            let _ = changes.changed().await;
        }
    }

    /// Last committed offset. No earlier owner can change it any more.
    ///
    /// # Errors
    /// The offset could not be read.
    pub async fn offset(&self) -> Result<Option<Offset>, GroupError> {
        self.shared.group.offset(self.partition).await
    }

    /// Stores `offset`, atomically with a check that this claim still owns the partition. Returns once it is durable on
    /// a quorum.
    ///
    /// Cancel safety: the commit may take effect, even after a later one of this claim, but never under another owner.
    ///
    /// # Errors
    /// [`GroupError::Fenced`] if the claim is lost. After other errors the commit can be repeated.
    pub async fn commit(&self, offset: impl Into<Offset>) -> Result<(), GroupError> {
        self.check()?;
        let Shared {
            group, id, committer, ..
        } = &*self.shared;
        let puts = puts(group.name(), &[(self.partition, offset.into())])?;
        let permit = |record: &Record| {
            let is_owner = record.may_commit(id, self.token, &self.partition);
            is_owner.then_some(()).ok_or(GroupError::Fenced)
        };
        committer
            .commit(&puts, permit)
            .await
            .map_err(|error| match error {
                GroupError::UnknownMember => GroupError::Fenced,
                error => error,
            })
    }

    fn standing(&self) -> Standing {
        let state = lock(&self.shared.state);
        // The time is read under the lock, so that no answer extends a session after a failed check.
        state.standing(Instant::now(), self.partition, self.token)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.shared
            .update(|state, now| state.handle_drop(now, self.partition, self.token));
        self.shared.wake.notify_one();
    }
}
