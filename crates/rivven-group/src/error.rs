//! [`GroupError`].

use rivven_cluster::{ReadError, WriteError};
use rivven_types::{Code, Explanation, codes, explain};

/// Failure of an operation on a group. Nothing was changed, unless the variant says otherwise.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// A name, a subscription or an offset is not valid. Do not retry.
    Invalid {
        /// Argument, and the values that are valid.
        cause: String,
    },
    /// The certificate does not permit joining the group. Do not retry.
    NotAllowed {
        /// Caller, and the permission that it lacks.
        cause: String,
    },
    /// A fixed limit or a quota is reached. Retry later.
    Limit {
        /// Limit and remedy.
        cause: String,
    },
    /// The member does not own the partition any more, or has presented an outdated epoch.
    Fenced,
    /// The member has left, or its session has ended. Join again.
    UnknownMember,
    /// Another process has the name, and was told to stop. Retry: the name is free within a session.
    NameInUse,
    /// A later process has joined under the same name. Do not retry.
    Replaced,
    /// The group has members, so its offsets can be neither reset nor deleted.
    NotEmpty,
    /// No coordinator has answered in time. The request may have taken effect, and can be repeated.
    NoCoordinator {
        /// Error of the last attempt.
        cause: String,
    },
    /// A key of the group was written by a later release, or by another program.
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
    Evicted,
}

explain! {
    impl GroupError -> &str {
        Self::Invalid { cause } => INVALID_GROUP_REQUEST("") because(sent(codes::INVALID_GROUP_REQUEST, cause)),
        Self::NotAllowed { cause } => GROUP_NOT_ALLOWED("{cause}"),
        Self::Limit { cause } => GROUP_LIMIT("") because(sent(codes::GROUP_LIMIT, cause)),
        Self::Fenced => MEMBER_FENCED("this member has lost its partition, or its epoch is outdated")
            remedy("stop working on it"),
        Self::UnknownMember => UNKNOWN_GROUP_MEMBER("the group does not have this member")
            remedy("give up its partitions and join again"),
        Self::NameInUse => MEMBER_NAME_IN_USE("another process has this name, and was told to stop")
            remedy("join again within a session"),
        Self::Replaced => MEMBER_REPLACED("another process has joined under this name")
            remedy("give each worker a name of its own"),
        Self::NotEmpty => GROUP_NOT_EMPTY("the group has members")
            remedy("stop them, and wait until their sessions have ended"),
        Self::NoCoordinator { cause } => NO_COORDINATOR("no coordinator of groups has answered: {cause}")
            remedy(
                "unless this program is stopping, check that the cluster has a quorum, and that every \
                 node calls `rivven_group::serve`",
            ),
        Self::Unreadable { key } => GROUP_UNREADABLE("cannot decode the key {key}")
            remedy("upgrade this program, or delete the key"),
        Self::Read(error) => from(error),
        Self::Write(error) => from(error),
        Self::Evicted => MEMBER_EVICTED("this member was evicted from its group")
            remedy("ask the operator why, before you start it again"),
    }
}

/// Explains a text that a coordinator may have sent, and that may end with a remedy.
fn sent(code: Code, text: &str) -> Explanation {
    Explanation::from_message(code.as_str(), text)
}

/// Fails with [`GroupError::Invalid`] unless `is_valid`.
pub(crate) fn require(is_valid: bool, cause: impl FnOnce() -> String) -> Result<(), GroupError> {
    match is_valid {
        true => Ok(()),
        false => Err(GroupError::Invalid { cause: cause() }),
    }
}
