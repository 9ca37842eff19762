//! Types of the consensus core for this crate: ids, entries, votes, memberships.

use std::fmt;

use bytes::Bytes;
use openraft::{impls::leader_id_std, vote::RaftVote};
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
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<NodeId, Member>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot<D> = openraft::type_config::alias::SnapshotOf<TypeConfig, D>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type RaftServerMetrics = openraft::metrics::RaftServerMetrics<TypeConfig>;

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

/// Namespace of commands to the system state that wraps every state machine.
pub(crate) const NAMESPACE_SYSTEM: u16 = 0;

/// Namespace of commands to the application's state machine.
pub(crate) const NAMESPACE_APPLICATION: u16 = 1;

/// Namespace of commands that are sent in a session. A session tag precedes the command.
pub(crate) const NAMESPACE_SESSION: u16 = 2;

/// Namespace of commands of clients: the client's name and the namespace of the command precede the command.
pub(crate) const NAMESPACE_CLIENT: u16 = 3;

/// Command in the log: its namespace and its encoded bytes.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct LogCommand {
    pub(crate) namespace: u16,
    pub(crate) body: Bytes,
}

impl fmt::Display for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes for namespace {}", self.body.len(), self.namespace)
    }
}

impl fmt::Debug for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The content of commands must not appear in log files.
        fmt::Display::fmt(self, f)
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
