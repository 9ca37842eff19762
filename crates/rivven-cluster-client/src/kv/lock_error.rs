//! Errors of locks and elections.

use rivven_transport::EntropyError;

use crate::{ReadError, WriteError};

/// Size limit in bytes of the name of a lock or an election.
pub const MAX_LOCK_NAME_BYTES: usize = 200;

/// Failure to acquire a lock or to win an election. Nothing is left behind for longer than the time to live.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// The name is empty, too long, or contains another character. Correct it.
    #[error(
        "the name {found}; use 1 to {MAX_LOCK_NAME_BYTES} ASCII letters, digits, dots, hyphens, underscores, \
         colons, slashes, `@` and `+`"
    )]
    InvalidName {
        /// Fault of the name.
        found: String,
    },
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

impl LockError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::InvalidName { .. } => "invalid-lock-name",
            Self::Write(error) => error.code(),
            Self::Read(error) => error.code(),
            Self::Lost(error) => error.code(),
            Self::Entropy(error) => error.code(),
        }
    }
}

/// Another contender may hold the lock, or lead: no renewal was confirmed within the time to live, or the key was
/// deleted. Stop the protected work, then acquire the lock again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("another contender may hold the lock: no renewal was confirmed in time; stop, then acquire it again")]
pub struct LockLost;

impl LockLost {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(self) -> &'static str {
        "lock-lost"
    }
}
