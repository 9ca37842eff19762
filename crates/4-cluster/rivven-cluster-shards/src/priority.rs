//! [`Priority`]: which calls a shard still admits while it closes.

/// Claim of a call on a shard that closes, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// The call goes to the next owner.
    Ordinary,
    /// The call comes from the handler of a shard that closes too, and waits for it. The shard admits it before `lose`.
    Awaited,
    /// The call comes from `lose` of a shard on this node. The shard admits it until its own `lose` has ended.
    Last,
}
