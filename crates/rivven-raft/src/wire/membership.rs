//! Messages between nodes about the membership.

use rivven_raft_client::{JoinRequest, MemberChange, MemberRefusal, MembershipPlan, MembershipView};
use rivven_transport_rpc::methods;
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

use super::joiner::Joiner;

/// Size limit in bytes of an answer. It is enough for the largest allowed group, with the longest host and zone names.
const MAX_ANSWER_BYTES: usize = 256 << 10;

/// Size limit in bytes of a request.
const MAX_ASK_BYTES: usize = 4 << 10;

methods! {
    /// Asks the leader for the membership or for a change of it.
    pub(crate) AskMembership = 0x0130, "raft.membership", Client, MAX_ASK_BYTES => MAX_ANSWER_BYTES, (WireAsk, Joiner) => WireAnswer;
    /// Notifies a node that it was removed. Accepted only from the leader that the node follows.
    pub(crate) RemovedNotice = 0x0131, "raft.removed", Control, 0 => 0, () => ();
}

/// Request about the membership, which the leader answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WireAsk {
    /// Asks for the members.
    View,
    /// Asks for the steps of a change, without making it.
    Plan {
        /// The change whose steps are requested. With `None`, the leader returns the steps that are already pending.
        change: Option<MemberChange>,
        /// Reason for overriding the safety checks.
        force: Option<String>,
    },
    /// Makes a change.
    Change {
        /// The change.
        change: MemberChange,
        /// Reason for overriding the safety checks.
        force: Option<String>,
    },
    /// A node asks to join.
    Join(JoinRequest),
    /// `Join`, forwarded by a member that has verified the sender.
    ForwardedJoin(JoinRequest),
}

/// Answer to a [`WireAsk`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WireAnswer {
    /// The members.
    View(Box<MembershipView>),
    /// Steps of the change.
    Plan(Box<MembershipPlan>),
    /// The joining node is registered as a member, with the data directory that its request names.
    Joined,
    /// The request was refused, and nothing has changed.
    Refused(MemberRefusal),
    /// The request was not processed.
    NotLeader {
        /// Leader that the asked node follows, if any.
        leader: Option<NodeId>,
    },
    /// The request was not processed: the new leader has not applied all earlier commits yet.
    NotSettled,
    /// The change may or may not be in the log.
    Unknown {
        /// Human-readable reason.
        cause: String,
    },
}
