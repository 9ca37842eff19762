//! [`Claim`]: one partition of a worker.

use std::sync::Arc;

use rivven_types::internal::lock;
use tokio::time::Instant;

use super::{shared::Shared, state::Standing};
use crate::{
    error::{GroupError, require},
    offsets::{MAX_TXN_OPS, puts},
    record::Record,
    types::{Offset, PartitionId},
};

/// Ownership of one partition. From [`Worker::next`](crate::Worker::next).
///
/// Work on the partition until the claim [is revoked](Self::is_revoked). Then commit and drop the claim, which lets the
/// next owner begin. A claim that is dropped earlier, as by a panic, is offered to this worker again after a second.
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

    /// Fencing token, which is higher than the token of every earlier owner of the partition in this group. Send it
    /// with each request to a protected resource. The resource must refuse tokens below the highest token that it has
    /// seen.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.token
    }

    /// Checks locally that no other worker can own the partition.
    ///
    /// The check does not cover the time after it returns, or a suspension of the whole machine. Only the fencing token
    /// protects against those cases.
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
    /// Cancel safety: a cancelled commit may still take effect, even after a later commit of this claim. It never takes
    /// effect under another owner.
    ///
    /// # Errors
    /// [`GroupError::Fenced`] if the claim is lost. After other errors the commit can be repeated.
    pub async fn commit(&self, offset: impl Into<Offset>) -> Result<(), GroupError> {
        Self::commit_all(&[(self, offset.into())]).await
    }

    /// Stores offsets of many claims of one worker, like [`Self::commit`]. Each chunk of 128 offsets is checked and
    /// stored atomically.
    ///
    /// # Errors
    /// As [`Self::commit`], if that holds for any of the claims. Earlier ones may be stored.
    pub async fn commit_all(offsets: &[(&Self, Offset)]) -> Result<(), GroupError> {
        let Some(shared) = offsets.first().map(|(first, _)| &first.shared) else {
            return Ok(());
        };
        // A worker whose node was drained and resumed may still have lost claims from before.
        let others = offsets
            .iter()
            .filter(|(claim, _)| !Arc::ptr_eq(&claim.shared, shared));
        others
            .chain(offsets.first())
            .try_for_each(|(claim, _)| claim.check())?;
        require(
            offsets
                .iter()
                .all(|(claim, _)| Arc::ptr_eq(&claim.shared, shared)),
            || "the claims of one commit must be those of one worker".into(),
        )?;
        for offsets in offsets.chunks(MAX_TXN_OPS) {
            offsets.iter().try_for_each(|(claim, _)| claim.check())?;
            offsets.iter().for_each(|(claim, _)| claim.note_progress());
            let values = offsets
                .iter()
                .map(|(claim, offset)| (claim.partition, offset.clone()));
            let puts = puts(shared.group.name(), &Vec::from_iter(values))?;
            let permit = |record: &Record| {
                let is_owner = |(claim, _): &(&Self, Offset)| {
                    record.may_commit(&shared.id, claim.token, &claim.partition)
                };
                offsets
                    .iter()
                    .all(is_owner)
                    .then_some(())
                    .ok_or(GroupError::Fenced)
            };
            match shared.committer.commit(&puts, permit).await {
                Err(GroupError::UnknownMember) => return Err(GroupError::Fenced),
                committed => committed?,
            }
        }
        Ok(())
    }

    /// Tells a worker with a [progress timeout](crate::Subscription::progress_timeout) that the work on this claim
    /// continues, although there is nothing to commit. Sends no message.
    pub fn note_progress(&self) {
        lock(&self.shared.state).handle_progress(Instant::now(), self.partition, self.token);
    }

    /// Reports the number of items in this partition that keep failing. The status of the cluster shows their sum, as the
    /// problem `items-failing`. The next heartbeat carries the number.
    pub fn note_failing(&self, items: u32) {
        lock(&self.shared.state).handle_failing(self.partition, self.token, items);
    }

    fn standing(&self) -> Standing {
        let state = lock(&self.shared.state);
        // Read the time under the lock, so that no answer can extend a session after a check has failed.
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
