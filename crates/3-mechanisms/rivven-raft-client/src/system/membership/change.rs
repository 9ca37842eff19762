//! Options and errors of a requested change of the membership.

use std::time::Duration;

use rivven_transport_rpc::Outcome;
use rivven_types::explain;

use super::MemberRefusal;

/// Options of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberOptions {
    /// Reason to apply the change although the group then tolerates no further failure. Default: none, so
    /// such a change is refused.
    ///
    /// 1 to 256 bytes. Kept in the log and shown in the membership events.
    pub force: Option<String>,
    /// Time to wait for completion after the change is committed. Default 30 s.
    ///
    /// The change continues after this time and survives a change of leader.
    pub wait: Duration,
}

impl Default for MemberOptions {
    fn default() -> Self {
        Self {
            force: None,
            wait: Duration::from_secs(30),
        }
    }
}

/// Failure of a membership query or change. [`MemberError::outcome`] says whether anything was changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MemberError {
    /// The change was refused and not applied. The message names the remedy.
    #[error(transparent)]
    Refused(#[from] MemberRefusal),
    /// No leader answered before the deadline. Nothing was changed; retry once there is a leader.
    NoLeader {
        /// Time waited.
        waited: Duration,
        /// Error of the last attempt.
        cause: String,
    },
    /// The node has stopped. Nothing was changed.
    Stopped {
        /// Reason of the stop.
        cause: String,
    },
    /// The change may or may not be in the log. Check the membership before retrying.
    Unknown {
        /// Error that interrupted the wait.
        cause: String,
    },
}

impl MemberError {
    /// Whether the change may be in the log.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::Refused(_) | Self::NoLeader { .. } | Self::Stopped { .. } => Outcome::NotDone,
            Self::Unknown { .. } => Outcome::Unknown,
        }
    }
}

explain! {
    impl MemberError -> &str, Outcome {
        Self::Refused(refusal) => from(refusal),
        Self::NoLeader { waited, cause } => NO_LEADER("no leader answered within {waited:?}: {cause}"),
        Self::Stopped { cause } => STOPPED("the node has stopped: {cause}"),
        Self::Unknown { cause } => UNKNOWN_OUTCOME("the outcome is unknown: {cause}")
            remedy("check the membership before retrying"),
    }
}
