//! Choice of the member that gets the stale reads of a client.

use rivven_types::NodeId;
use tokio::time::Instant;

use super::{Route, Routes, question::Asked};

/// Member that a client has picked at random for its stale reads. It is never the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnMember {
    pub(crate) node: NodeId,
    /// Whether this member follows the same leader as the client, according to the member's latest answer.
    pub(crate) follows: bool,
    /// Time at which the client's last question to this member ended.
    pub(crate) asked: Option<Instant>,
}

impl Routes {
    /// Returns the follower that answers this client's stale reads. The client picks one member of the cluster at
    /// random for this purpose.
    ///
    /// Returns `None` if the picked member is `leader` itself, or if the client currently has no direct route to
    /// `leader`.
    pub(crate) fn own_member(&self, leader: NodeId) -> Option<OwnMember> {
        self.route.filter(|route| *route == Route::to(leader))?;
        let position = self.lot.checked_rem(self.members.len() as u64)?;
        let (&node, member) = self.members.iter().nth(position.try_into().ok()?)?;
        (node != leader).then(|| OwnMember {
            node,
            follows: member.named() == Some(leader),
            asked: match member.asked {
                Asked::Ended(at) => Some(at),
                Asked::Never | Asked::InFlight(_) => None,
            },
        })
    }
}
