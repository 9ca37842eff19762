//! Types of the consensus core for this crate: ids, entries, votes, memberships.

pub(super) mod codec;

use bytes::Bytes;
use openraft::{base::BoxStream, errors::Fatal, impls::leader_id_std, raft::WriteResult, vote::RaftVote};
use rivven_raft_client::command::LogCommand;
use rivven_types::{InstanceId, NodeId, PeerAddr};

use crate::runtime::NodeRuntime;

openraft::declare_raft_types!(
    /// Types of a Raft group. Commands and responses are opaque bytes, so the core is compiled once for all state
    /// machines, and the log can be read without the state machine.
    ///
    /// A term has at most one leader, as in the paper (Raft, section 5.2), so terms serve as fencing tokens.
    pub(crate) TypeConfig:
        D = LogCommand,
        R = LogReply,
        NodeId = NodeId,
        Node = Member,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = NodeRuntime,
);

pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type LogEntry = openraft::type_config::alias::EntryOf<TypeConfig>;
/// Not an associated type: a `From` for one conflicts with every blanket `From` in the programs that use this crate.
pub(crate) type Vote = openraft::impls::Vote<leader_id_std::LeaderId<u64, NodeId>>;
pub(crate) type Membership = openraft::Membership<NodeId, Member>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot<D> = openraft::type_config::alias::SnapshotOf<TypeConfig, D>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type RaftServerMetrics = openraft::metrics::RaftServerMetrics<TypeConfig>;
/// Watch of the vote, the role, the leader and the members.
pub(crate) type ServerWatch = openraft::type_config::alias::WatchReceiverOf<TypeConfig, RaftServerMetrics>;
/// Results of the commands of one batch, in their order.
pub(crate) type WriteResults = BoxStream<'static, Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>>;

/// Entry of a node in the Raft membership: its address and its data directory.
///
/// The data directory is part of the membership, so a candidate or leader knows which answers count as soon as the
/// entry that adds the node is in its log, even before it is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) addr: PeerAddr,
    pub(crate) instance: Option<InstanceId>,
}

impl Member {
    /// Member whose data directory is not known yet.
    pub(crate) const fn unbound(addr: PeerAddr) -> Self {
        Self { addr, instance: None }
    }
}

/// Encoded reply to a command; empty for entries that are not commands.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogReply(pub(crate) Bytes);

/// Creates a log id.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

/// Term of a log id.
pub(crate) fn term_of(id: &LogId) -> u64 {
    **id.committed_leader_id()
}

/// Creates a vote.
pub(crate) fn vote(term: u64, node: NodeId, committed: bool) -> Vote {
    let leader_id = leader_id_std::LeaderId {
        term,
        voted_for: node,
    };
    Vote::from_leader_id(leader_id, committed)
}

/// Returns whether the voters that `counts` accepts are a majority; during a change, of both sets of voters.
pub(crate) fn is_quorum(membership: &Membership, counts: impl Fn(NodeId) -> bool) -> bool {
    let mut sets = membership.get_joint_config().iter();
    sets.all(|voters| voters.iter().filter(|voter| counts(**voter)).count() > voters.len() / 2)
}

/// Members that are in no set of voters.
pub(crate) fn learners(membership: &Membership) -> impl Iterator<Item = NodeId> {
    let sets = membership.get_joint_config();
    let members = membership.nodes().map(|(node, _)| *node);
    members.filter(|node| !sets.iter().any(|voters| voters.contains(node)))
}
