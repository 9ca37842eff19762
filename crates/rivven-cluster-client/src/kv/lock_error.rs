//! Errors of locks and elections.

use rivven_transport::EntropyError;
use rivven_types::explain;

use crate::{ReadError, WriteError};

/// Size limit in bytes of the name of a lock or an election.
pub(super) const MAX_LOCK_NAME_BYTES: usize = 200;

/// Failure to acquire a lock or to win an election. Nothing is left behind for longer than the time to live.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// The name is empty, too long, or contains another character. Correct it.
    InvalidName {
        /// Fault of the name.
        found: String,
    },
    /// The count of a [counted](super::Lock::counted) lock is 0. Correct it.
    InvalidCount,
    /// The key of the contender could not be created. Refused with `ttl-out-of-range` if the time to live is not 1 s to
    /// 30 days.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The contenders could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The place among the waiting contenders was lost, because no renewal was confirmed in time. Call again.
    #[error(transparent)]
    Lost(#[from] LockLost),
    /// The operating system provided no randomness.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
}

explain! {
    impl LockError -> &str {
        Self::InvalidName { found } => INVALID_LOCK_NAME("the name {found}")
            remedy(
                "use 1 to {MAX_LOCK_NAME_BYTES} ASCII letters, digits, dots, hyphens, underscores, \
                 colons, slashes, `@` and `+`",
            ),
        Self::InvalidCount => INVALID_LOCK_COUNT("the counted lock allows no holder")
            remedy("allow 1 or more"),
        Self::Write(error) => from(error),
        Self::Read(error) => from(error),
        Self::Lost(lost) => from(lost),
        Self::Entropy(error) => from(error),
    }
}

/// Another contender may hold the lock, or lead: no renewal was confirmed within the time to live, or the key was
/// deleted. Stop the protected work, then acquire the lock again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct LockLost;

explain! {
    impl LockLost -> &'static str {
        Self => LOCK_LOST("another contender may hold the lock: no renewal was confirmed in time")
            remedy("stop, then acquire it again"),
    }
}
