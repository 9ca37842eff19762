//! [`EffectRun`]: one attempt to carry out an effect.

/// One attempt to carry out an effect. See [`StateBuilder::effects`](crate::StateBuilder::effects).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EffectRun {
    /// Id that the state has given the effect. The id is the same in every attempt, so a receiver can use it to drop
    /// duplicates.
    pub id: u64,
    /// Fencing token. It is higher for each new leader of the state, even after a restore or a recovery. To shut out a
    /// former leader, a receiver refuses any token below the highest that it has seen.
    pub token: u64,
}
