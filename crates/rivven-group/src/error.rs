//! [`GroupError`].

use rivven_cluster::{ReadError, WriteError};

/// Failure of an operation on a group. Nothing was changed, unless the variant says otherwise.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// A name, a subscription or an offset is not valid. Do not retry.
    #[error("{cause}")]
    Invalid {
        /// Argument, and the values that are valid.
        cause: String,
    },
    /// The certificate does not permit joining the group. Do not retry.
    #[error("{cause}")]
    NotAllowed {
        /// Caller, and the permission that it lacks.
        cause: String,
    },
    /// A fixed limit or a quota is reached. Retry later.
    #[error("{cause}")]
    Limit {
        /// Limit and remedy.
        cause: String,
    },
    /// The member does not own the partition any more, or has presented an outdated epoch.
    #[error("this member has lost its partition, or its epoch is outdated; stop working on it")]
    Fenced,
    /// The member has left, or its session has ended. Join again.
    #[error("the group does not have this member; give up its partitions and join again")]
    UnknownMember,
    /// Another process has the name, and was told to stop. Retry: the name is free within a session.
    #[error("another process has this name, and was told to stop; join again within a session")]
    NameInUse,
    /// A later process has joined under the same name. Do not retry.
    #[error("another process has joined under this name; give each worker a name of its own")]
    Replaced,
    /// The group has members, so its offsets can be neither reset nor deleted.
    #[error("the group has members; stop them, and wait until their sessions have ended")]
    NotEmpty,
    /// No coordinator has answered in time. The request may have taken effect, and can be repeated.
    #[error(
        "no coordinator of groups has answered: {cause}; unless this program is stopping, check that the cluster has a quorum, and that every node \
         calls `rivven_group::serve`"
    )]
    NoCoordinator {
        /// Error of the last attempt.
        cause: String,
    },
    /// A key of the group was written by a later release, or by another program.
    #[error("cannot decode the key {key}; upgrade this program, or delete the key")]
    Unreadable {
        /// Key whose value is not understood.
        key: String,
    },
    /// The keys of the group could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The keys of the group could not be written. [`WriteError::outcome`] says whether they may have changed.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The member was [evicted](crate::Group::evict). Do not retry.
    #[error("this member was evicted from its group; ask the operator why, before you start it again")]
    Evicted,
}

impl GroupError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Invalid { .. } => "invalid-group-request",
            Self::NotAllowed { .. } => "group-not-allowed",
            Self::Limit { .. } => "group-limit",
            Self::Fenced => "member-fenced",
            Self::UnknownMember => "unknown-group-member",
            Self::NameInUse => "member-name-in-use",
            Self::Replaced => "member-replaced",
            Self::Evicted => "member-evicted",
            Self::NotEmpty => "group-not-empty",
            Self::NoCoordinator { .. } => "no-coordinator",
            Self::Unreadable { .. } => "group-unreadable",
            Self::Read(error) => error.code(),
            Self::Write(error) => error.code(),
        }
    }
}

/// Fails with [`GroupError::Invalid`] unless `is_valid`.
pub(crate) fn require(is_valid: bool, cause: impl FnOnce() -> String) -> Result<(), GroupError> {
    match is_valid {
        true => Ok(()),
        false => Err(GroupError::Invalid { cause: cause() }),
    }
}
