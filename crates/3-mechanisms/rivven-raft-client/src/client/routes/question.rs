//! Questions with which a client looks for the leader, and when they are repeated.

use std::time::Duration;

use rivven_types::{NodeId, PeerAddr};
use tokio::time::Instant;

/// Shortest pause between two questions to a member during a search. The pause grows with the time searched.
pub(crate) const MIN_PAUSE: Duration = Duration::from_millis(10);

/// Question to be sent. Its result must be reported, because it is not asked again until then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// Asks which node answers at a seed; with `all`, at each IP address of its name.
    Seed { addr: PeerAddr, all: bool },
    /// Asks a member for the leader and the other members.
    Leader(NodeId),
    /// Asks the leader in use, whose answers are late, whether it still leads.
    StillLeads(NodeId),
    /// Asks a follower to prove that it can relay.
    Relay(NodeId),
    /// Asks the only connected node not to stop within `time`. It needs no result.
    Stay { node: NodeId, time: Duration },
}

/// Progress of a recurring question.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Asked {
    #[default]
    Never,
    Ended(Instant),
    /// In flight since then.
    InFlight(Instant),
}

impl Asked {
    pub(super) const fn is_in_flight(self) -> bool {
        matches!(self, Self::InFlight(_))
    }

    /// Begins the question, unless it is in flight or has ended less than `pause` ago.
    pub(super) fn begin(&mut self, now: Instant, pause: Duration) -> bool {
        let is_due = match *self {
            Self::Never => true,
            Self::Ended(at) => now >= at + pause,
            Self::InFlight(_) => false,
        };
        if is_due {
            *self = Self::InFlight(now);
        }
        is_due
    }
}
