//! [`EffectRun`]: one attempt to carry out an effect, which is an action of a state outside the cluster.

use std::time::Duration;

/// One attempt to carry out an effect: an action outside the cluster, such as sending a mail. See
/// [`StateBuilder::effects`](crate::StateBuilder::effects).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EffectRun {
    /// Id that the state has given the effect. The id is the same in every attempt, so a receiver can use it to drop
    /// duplicates.
    pub id: u64,
    /// Fencing token. Each new leader of the state has a higher token, even after a restore or a recovery.
    ///
    /// Pass the token to the external system that the effect acts on. That system can shut out a former leader by
    /// refusing any token below the highest token that it has seen.
    pub token: u64,
    /// Number of this attempt, from 1. A planned change of the leader keeps the count, and a crash begins it anew.
    pub attempt: u32,
    /// Time since the first attempt, counted like [`Self::attempt`]. To give up on an effect, return the command that
    /// removes it.
    pub age: Duration,
}
