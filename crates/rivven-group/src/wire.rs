//! The call from a member to the coordinator. See `docs/formats/groups.md`.

use std::time::Duration;

use rivven_cluster::{
    NodeId,
    identity::{Principal, Roles},
    transport::{
        Rejection,
        admission::{Cost, Declaration},
        methods,
    },
};
use rivven_types::{Explain as _, internal::appended};
use serde::{Deserialize, Serialize};

use crate::{
    error::{GroupError, require},
    record::group_prefix,
    types::{Assignment, MAX_SHARE, MemberId, PartitionId, Sources, Subscription, check_group_name},
};

methods! {
    /// Joins a group, stays in it, or leaves it. Any node passes it on to the coordinator. Idempotent.
    pub(crate) Heartbeat = 0x0600, "group.heartbeat", Client, 1 << 20 => 2 << 20, Request => Reply, Roles::ANY, {
        // A heartbeat is charged as a core call, because a worker loses its partitions if its heartbeats are throttled.
        const DECLARATION: Option<Declaration<Request, Reply>> =
            Declaration::writes(|request| group_prefix(&request.group), not_granted, Cost::CORE_WRITE);
        const IS_IDEMPOTENT: bool = true;

        // It is safe to skip the wait: the worker then learns of changes with its next heartbeat.
        fn without_wait(request: &Request) -> Option<Request> {
            (!request.wait.is_zero()).then(|| request.prompt())
        }
    };
}

fn not_granted(request: &Request, sender: &Principal) -> Result<Reply, Rejection> {
    let group = &request.group;
    let error = check_group_name(group)
        .err()
        .unwrap_or_else(|| GroupError::NotAllowed {
            cause: format!(
                "{} may not join the group {group}; issue it a certificate that may write the keys {}",
                sender.name,
                group_prefix(group)
            ),
        });
    Err(error.explain().into())
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct Request {
    pub(crate) group: String,
    pub(crate) member: MemberId,
    pub(crate) step: Step,
    /// Time for which the coordinator waits for a change, before it answers [`Answer::Unchanged`].
    pub(crate) wait: Duration,
    /// Whether a node has relayed the request. A request is relayed at most once.
    pub(crate) is_relayed: bool,
    /// Client that has sent the request. The first node sets it from the certificate.
    #[serde(deserialize_with = "appended")]
    pub(crate) client: Option<String>,
    /// Number of claims that the program of the worker has left untaken for too long.
    #[serde(deserialize_with = "appended")]
    pub(crate) untaken: Option<u32>,
    /// Origin of the request. The first node sets it from the connection.
    #[serde(deserialize_with = "appended")]
    pub(crate) host: Option<String>,
    /// Number of items that keep failing in the partitions of the worker.
    #[serde(deserialize_with = "appended", skip_serializing_if = "Option::is_none")]
    pub(crate) failing: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) enum Step {
    /// Begins a session. The member owns nothing.
    Join {
        /// Rises with each session of this id, so that a delayed join cannot end a later session.
        attempt: u64,
        /// Id of the process that this join takes the name from. A delayed join carries no id or an outdated id, so it
        /// cannot displace a later process.
        replaces: Option<String>,
        subscription: Subscription,
    },
    /// Extends the session.
    Renew {
        /// Epoch of the last assignment that the member has seen.
        epoch: u32,
        /// Partitions that the member still works on. A revoked partition that is missing here counts as given up;
        /// assigned partitions may be omitted. `None` confirms no revocation.
        owned: Option<Vec<PartitionId>>,
        /// New subscription.
        sources: Option<Sources>,
        /// Whether the answer has the assignment even if the member has seen it.
        wants_assignment: bool,
    },
    /// Ends the session. The member owns nothing.
    Leave {
        /// Whether the member's share waits one session for a successor of the same name.
        keeps_share: bool,
    },
    /// Stops extending the member's session, at the request of a caller other than the member.
    Evict,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reply {
    pub(crate) answer: Answer,
    /// Node to call next time.
    pub(crate) coordinator: NodeId,
    /// Some nodes to call if the coordinator does not answer.
    pub(crate) nodes: Vec<NodeId>,
    /// [`Answer::Evicted`], if that is the real answer. `answer` then holds [`Answer::Replaced`], as 0.1.5 sends it.
    #[serde(deserialize_with = "appended", skip_serializing_if = "Option::is_none")]
    pub(crate) exact: Option<Answer>,
}

impl Reply {
    pub(crate) fn new(answer: Answer, coordinator: NodeId, nodes: Vec<NodeId>) -> Self {
        let is_evicted = answer == Answer::Evicted;
        Self {
            answer: if is_evicted { Answer::Replaced } else { answer },
            coordinator,
            nodes,
            exact: is_evicted.then_some(Answer::Evicted),
        }
    }
}

/// Answer of the coordinator. Only `Unchanged` and `Assigned` extend the session, counted from the time at which the
/// request was sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) enum Answer {
    Unchanged,
    Assigned(Assignment),
    Left,
    /// Another process holds the member name. Contains the id of that process.
    Taken(String),
    Replaced,
    Unknown,
    Fenced,
    /// The join or the subscription exceeds the limit that the text names.
    Full(String),
    Evicted,
}

impl Request {
    pub(crate) fn new(group: &str, member: &MemberId, step: Step) -> Self {
        Self {
            group: group.to_owned(),
            member: member.clone(),
            step,
            wait: Duration::ZERO,
            is_relayed: false,
            client: None,
            untaken: None,
            host: None,
            failing: None,
        }
    }

    /// Subscription that the request sets.
    pub(crate) const fn sources(&self) -> Option<&Sources> {
        match &self.step {
            Step::Join { subscription, .. } => Some(&subscription.sources),
            Step::Renew { sources, .. } => sources.as_ref(),
            Step::Leave { .. } | Step::Evict => None,
        }
    }

    /// The same request, to be answered at once.
    pub(crate) fn prompt(&self) -> Self {
        Self {
            wait: Duration::ZERO,
            ..self.clone()
        }
    }

    /// Checks all limits. The sender checks them to give a clear error, and the node checks again because it does not
    /// trust senders.
    pub(crate) fn check(&self) -> Result<(), GroupError> {
        check_group_name(&self.group)?;
        self.member.check()?;
        match &self.step {
            Step::Join { subscription, .. } => subscription.check(),
            Step::Renew { owned, sources, .. } => {
                let count = owned.as_ref().map_or(0, Vec::len);
                require(count <= MAX_SHARE, || {
                    format!("the member reports {count} partitions, and can own {MAX_SHARE} at most")
                })?;
                sources.iter().try_for_each(Sources::check)
            }
            Step::Leave { .. } | Step::Evict => Ok(()),
        }
    }
}
