//! Choice of the member that gets the stale reads of a client.

use rivven_types::NodeId;
use tokio::time::Instant;

use super::{Route, Routes, question::Asked};

/// Member of a client, which is not the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnMember {
    pub(crate) node: NodeId,
    /// Whether its latest answer has named the leader in use.
    pub(crate) follows: bool,
    /// End of the last question to it.
    pub(crate) asked: Option<Instant>,
}

impl Routes {
    /// Member of this client; `None` if that is `leader`, or the client does not use `leader`.
    pub(crate) fn own_member(&self, leader: NodeId) -> Option<OwnMember> {
        self.route.filter(|route| *route == Route::to(leader))?;
        let position = self.lot.checked_rem(self.members.len() as u64)?;
        let (&node, member) = self.members.iter().nth(position.try_into().ok()?)?;
        (node != leader).then(|| OwnMember {
            node,
            follows: member.named() == Some(leader),
            asked: match member.asked {
                Asked::Ended(at) => Some(at),
                Asked::Never | Asked::InFlight => None,
            },
        })
    }
}
