//! [`EffectRun`]: one attempt to carry out an effect.

/// One attempt to carry out an effect. See [`StateBuilder::effects`](crate::StateBuilder::effects).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EffectRun {
    /// Id that the state has given the effect. It is the same in every attempt, so a receiver can drop repeats by it.
    pub id: u64,
    /// Fencing token: higher for each new leader of the state, also after a restore or a recovery. A receiver that
    /// refuses lower tokens than it has seen shuts out a former leader.
    pub token: u64,
}
