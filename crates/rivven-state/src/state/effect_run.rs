//! [`EffectRun`]: one attempt to carry out an effect, which is an action of a state outside the cluster.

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
}
