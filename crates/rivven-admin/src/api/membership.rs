//! Bodies about the members of the cluster and their votes.

use rivven_cluster::membership::DEFAULT_PRIORITY;
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

/// Answer of `GET /v1/membership`: the membership as the Raft leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipBody {
    /// Raft leader.
    pub leader: NodeId,
    /// Raft term of the leader.
    pub term: u64,
    /// Log index of the latest membership.
    pub index: u64,
    /// Quorum of the current voters.
    pub quorum: QuorumBody,
    /// Members, and nodes that may join, sorted by id.
    pub members: Vec<MembershipMemberBody>,
    /// Further node ids that may join: those of `cert init` and of used join tokens, and members from before a restore or
    /// a recovery.
    #[serde(default)]
    pub named: Vec<NodeId>,
    /// Removed node ids, which may not rejoin.
    pub removed: Vec<NodeId>,
    /// Next step of the leader; `null` if the membership is as configured.
    pub next: Option<MemberStepBody>,
    /// Conditions that block further steps.
    pub waits: Vec<MemberWaitBody>,
}

/// Member, as the Raft leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipMemberBody {
    /// Id of the member.
    pub node_id: NodeId,
    /// Current Raft role: `leader`, `voter` or `learner`; `awaited` for a node that may join.
    pub standing: String,
    /// Configured role: `auto`, `voter` or `observer`.
    pub role: String,
    /// Zone of the member, if it has one.
    pub zone: Option<String>,
    /// Address of the member when it joined.
    pub address: Option<String>,
    /// Id of the data directory that the member is bound to.
    pub instance_id: Option<String>,
    /// True if the member answers the leader, with that data directory.
    pub lives: bool,
    /// Time since its last answer, in milliseconds.
    pub silent_ms: u64,
    /// Number of log entries that it lacks, if known.
    pub lag: Option<u64>,
    /// True if the member is being removed permanently.
    pub leaving: bool,
    /// Priority for leadership. [`DEFAULT_PRIORITY`] is normal.
    // The default keeps the field optional in the OpenAPI document, and so its type in generated clients.
    #[serde(default = "default_priority")]
    pub priority: u16,
}

const fn default_priority() -> u16 {
    DEFAULT_PRIORITY
}

/// State of a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumBody {
    /// Number of voters, alive or not.
    pub voters: usize,
    /// Number of voters that are alive.
    pub live: usize,
    /// Number of voters that must agree.
    pub needed: usize,
    /// Number of live voters that may fail; `null` if too few are alive already.
    pub spare: Option<usize>,
}

/// Step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStepBody {
    /// Kind of step: `add-learner`, `promote`, `demote`, `exchange`, `hand-over`, `remove-learner`, `forget`, `bind`
    /// or `finish-change`.
    pub step: String,
    /// Affected nodes; in an exchange, the new voter comes first.
    pub nodes: Vec<NodeId>,
    /// Description of the step.
    pub text: String,
}

/// Condition that blocks a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberWaitBody {
    /// Kind of condition: `no-quorum`, `awaited`, `catching-up`, `instance-differs`, `no-replacement`,
    /// `loses-quorum`, `loses-tolerance`, `last-voter` or `no-successor`.
    pub code: String,
    /// Affected member, if there is one.
    pub node_id: Option<NodeId>,
    /// Description of the condition.
    pub text: String,
}

/// Answer of a membership change with `?plan=true`: all steps of the change, none of which is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberPlanBody {
    /// Steps in order.
    pub steps: Vec<MemberStepBody>,
    /// Conditions that block further steps.
    pub waits: Vec<MemberWaitBody>,
    /// Voters before the change.
    pub voters_before: Vec<NodeId>,
    /// Voters after the change.
    pub voters_after: Vec<NodeId>,
    /// Quorum before the change.
    pub before: QuorumBody,
    /// Quorum after the change.
    pub after: QuorumBody,
}

/// Answer of a membership change. The change is durable, and any later leader continues it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChangedBody {
    /// Plan at the time of the request.
    pub plan: MemberPlanBody,
    /// True if all possible steps were completed within the requested wait.
    pub finished: bool,
    /// Conditions that block further steps.
    pub waits: Vec<MemberWaitBody>,
}
