//! [`Member`]: what a client knows about one member of the group.

use std::time::Duration;

use rivven_types::{NodeId, PeerAddr};
use tokio::time::Instant;

use super::question::Asked;

/// Latest answer of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Standing {
    #[default]
    Unknown,
    /// Names the leader, which may be the member itself.
    Names(NodeId),
    /// Has the state, but knows no leader with a quorum.
    Leaderless(String),
    /// Does not answer, refuses, or has no state.
    Unusable(String),
}

/// Fitness of a member as a spare, the fittest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    /// The member has answered on its present connection, from the history that the client uses.
    Proven,
    #[default]
    Untried,
    /// The member's connection or its answer has failed at this time.
    Failed(Instant),
}

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) addr: Option<PeerAddr>,
    pub(super) standing: Standing,
    /// Whether its latest answer came from a history that a recovery has given up.
    pub(super) is_abandoned: bool,
    /// Whether the last question has failed because the member has another founding, or gives way to one.
    pub(super) is_foreign: bool,
    pub(super) asked: Asked,
    /// Whether the latest question to the member needed a new connection.
    pub(super) was_dialled: bool,
    pub(super) relay_asked: Asked,
    /// Whether the latest [`Question::Relay`] on the present connection has failed.
    pub(super) cannot_relay: bool,
    pub(super) fitness: Fitness,
    /// Start of the first question since its last answer.
    pub(super) silent_since: Option<Instant>,
}

impl Member {
    pub(super) fn failure(&self) -> Option<&str> {
        match &self.standing {
            Standing::Leaderless(cause) | Standing::Unusable(cause) => Some(cause),
            Standing::Unknown | Standing::Names(_) => None,
        }
    }

    pub(super) const fn named(&self) -> Option<NodeId> {
        match self.standing {
            Standing::Names(leader) => Some(leader),
            Standing::Unknown | Standing::Leaderless(_) | Standing::Unusable(_) => None,
        }
    }

    pub(super) fn is_silent(&self, now: Instant, silence_timeout: Duration) -> bool {
        self.silent_since
            .is_some_and(|since| now >= since + silence_timeout)
    }
}
