//! Membership API: queries and changes, from the application and from peers.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use openraft::async_runtime::watch::WatchReceiver as _;
use rivven_kv::Refusal;
use rivven_raft_client::submit::{Attempt, may_retry, unless_replaced};
use rivven_raft_client::{
    MemberError, MemberOptions, StateMachine,
    error::{Down, leader_replaced, not_leader},
    system::membership::{
        JoinRequest, MemberChange, MemberCommand, MemberRefusal, MemberRole, MembershipPlan, MembershipView,
        StepBlocker,
    },
};
use rivven_transport_rpc::{CallCtx, CallError, Outcome, Transport};
use rivven_types::{InstanceId, NodeId, codes};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::{
    RaftNode,
    node::Inner,
    wire::{
        joiner::Joiner,
        membership::{AskMembership, WireAnswer, WireAsk},
    },
};

/// Time limit for an answer of the leader. A change has to be committed within it.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for reading the named ids from the local state, which a blocked state machine keeps locked.
const NAMES_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval at which the progress of a change is polled.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

/// An accepted membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberChanged {
    /// Plan at the time of acceptance.
    pub plan: MembershipPlan,
    /// Whether all steps that are possible are done. If false, the change continues in the background.
    pub finished: bool,
    /// Conditions that the change waits for, as last seen.
    pub holds: Vec<StepBlocker>,
}

impl<S: StateMachine> RaftNode<S> {
    /// Returns the membership as the leader sees it. Works on every node.
    ///
    /// # Errors
    /// No leader answered within 5 s, or the node stopped.
    pub async fn membership(&self) -> Result<MembershipView, MemberError> {
        self.inner().membership().await
    }

    /// Returns the plan for `change` without applying it; without a change, the steps that are already
    /// pending.
    ///
    /// # Errors
    /// The change would be refused, or no leader answered.
    pub async fn plan_membership(
        &self,
        change: Option<MemberChange>,
        force: Option<String>,
    ) -> Result<MembershipPlan, MemberError> {
        self.inner().plan_membership(change, force).await
    }

    /// Changes the membership. The change is committed first; the current leader then carries it out step by
    /// step.
    ///
    /// Cancel safety: if the future is dropped, the change may already be committed and then continues.
    ///
    /// # Errors
    /// [`MemberError::outcome`] says whether the change may be in the log.
    pub async fn change_membership(
        &self,
        change: MemberChange,
        options: MemberOptions,
    ) -> Result<MemberChanged, MemberError> {
        self.inner().change_membership(change, options).await
    }

    /// Allows a removed or unknown node id to join. `role` overrides the role in the node's own
    /// configuration. In a group of its own, an id that was never a member can join without this call.
    ///
    /// # Errors
    /// Same as [`Self::change_membership`].
    pub async fn add_member(
        &self,
        node: NodeId,
        role: Option<MemberRole>,
    ) -> Result<MemberChanged, MemberError> {
        let change = MemberChange::Add { node, role };
        self.change_membership(change, MemberOptions::default()).await
    }

    /// Makes a member a voter once it has caught up.
    ///
    /// # Errors
    /// Same as [`Self::change_membership`].
    pub async fn promote_member(&self, node: NodeId) -> Result<MemberChanged, MemberError> {
        let change = MemberChange::Promote { node };
        self.change_membership(change, MemberOptions::default()).await
    }

    /// Removes a member permanently. If it is the leader, it transfers leadership first.
    ///
    /// # Errors
    /// Same as [`Self::change_membership`].
    pub async fn remove_member(&self, node: NodeId) -> Result<MemberChanged, MemberError> {
        let change = MemberChange::Remove { node };
        self.change_membership(change, MemberOptions::default()).await
    }

    /// Fences the lost data directory of a member, so that the node can join again with an empty one.
    ///
    /// # Errors
    /// Same as [`Self::change_membership`].
    pub async fn replace_member(&self, node: NodeId) -> Result<MemberChanged, MemberError> {
        let change = MemberChange::Replace { node };
        self.change_membership(change, MemberOptions::default()).await
    }

    /// Whether `node` was removed from the group or its data directory `instance` was fenced, according to
    /// the entries that this node has applied. These are committed, so the answer is never `true` too early.
    #[must_use]
    pub fn is_shut_out(&self, node: NodeId, instance: InstanceId) -> bool {
        self.inner().shared.sender_check().is_blocked(node, instance)
    }

    /// Whether this node has stopped because its data directory was replaced, while its id is still a member.
    /// [`RaftStatus::removed`](crate::RaftStatus::removed) is set then too.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.inner().source.is_fenced()
    }

    /// Last log index that each other member is known to have stored, if this node leads; 0 until the member has
    /// confirmed one in this term.
    #[must_use]
    pub fn stored_indexes(&self) -> BTreeMap<NodeId, u64> {
        let metrics = self.inner().source.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.replication.iter().flatten();
        let others = members.filter(|(node, _)| **node != metrics.id);
        others
            .map(|(node, id)| (*node, id.map_or(0, |id| id.index)))
            .collect()
    }

    /// Id of this node's data directory, as peers see it. A node without a data directory gets a new id at
    /// every start.
    #[must_use]
    pub fn instance_id(&self) -> InstanceId {
        self.inner().transport.local().instance
    }
}

/// Asks the member `contact` to add a node that has no log yet. Safe to repeat.
///
/// # Errors
/// The node is refused, or the contact did not answer.
pub async fn ask_to_join(
    transport: &Transport,
    contact: NodeId,
    request: JoinRequest,
) -> Result<(), MemberError> {
    ask_to_join_as(Joiner::of_release(), transport, contact, request).await
}

/// Same as [`ask_to_join`], with the feature levels of the node's application.
pub(super) async fn ask_to_join_as(
    joiner: Joiner,
    transport: &Transport,
    contact: NodeId,
    request: JoinRequest,
) -> Result<(), MemberError> {
    let ctx = CallCtx::timeout(ASK_TIMEOUT);
    let ask = (WireAsk::Join(request), joiner);
    let answer = transport.call::<AskMembership>(contact, &ask, ctx).await;
    let no_leader = |cause: String| MemberError::NoLeader {
        waited: ASK_TIMEOUT,
        cause,
    };
    let answer = answer.map_err(|error| match error {
        CallError::Rejected(rejection) if rejection.code == codes::NOT_LET_IN => {
            MemberRefusal::Refused(Refusal::new(codes::NOT_LET_IN, rejection.message)).into()
        }
        error => no_leader(error.to_string()),
    });
    match answer? {
        WireAnswer::NotLeader { .. } | WireAnswer::NotSettled => {
            Err(no_leader(format!("node {contact} knows no leader")))
        }
        WireAnswer::Unknown { cause } => Err(MemberError::Unknown { cause }),
        WireAnswer::Refused(refusal) => Err(refusal.into()),
        answer => joined(answer),
    }
}

pub(super) fn joined(answer: WireAnswer) -> Result<(), MemberError> {
    match answer {
        WireAnswer::Joined => Ok(()),
        other => Err(unexpected(&other)),
    }
}

fn unexpected(answer: &WireAnswer) -> MemberError {
    MemberError::Unknown {
        cause: format!("the leader sent an unexpected answer: {answer:?}"),
    }
}

fn check_reason(force: Option<&String>) -> Result<(), MemberRefusal> {
    if force.is_some_and(|reason| reason.is_empty() || reason.len() > MemberCommand::MAX_REASON_BYTES) {
        let message = format!(
            "the reason to force a change has 1 to {} bytes",
            MemberCommand::MAX_REASON_BYTES
        );
        return Err(MemberRefusal::Refused(Refusal::new(
            codes::MEMBER_TEXT_TOO_LONG,
            message,
        )));
    }
    Ok(())
}

/// Answer of the leader, or the reason why there will be none.
type Answer = Result<WireAnswer, MemberError>;

impl Inner {
    fn membership(&self) -> BoxFuture<'_, Result<MembershipView, MemberError>> {
        async move {
            match self.ask(&WireAsk::View, ASK_TIMEOUT).await? {
                WireAnswer::View(view) => {
                    let mut view = *view;
                    let named = self.shared.read_system(|system| system.members.named());
                    if let Ok(mut named) = timeout(NAMES_TIMEOUT, named).await {
                        // This node may lag behind the leader.
                        named.retain(|node| view.member(*node).is_none() && !view.removed.contains(node));
                        view.named = named;
                    }
                    Ok(view)
                }
                other => Err(unexpected(&other)),
            }
        }
        .boxed()
    }

    fn plan_membership(
        &self,
        change: Option<MemberChange>,
        force: Option<String>,
    ) -> BoxFuture<'_, Result<MembershipPlan, MemberError>> {
        async move {
            check_reason(force.as_ref())?;
            let ask = WireAsk::Plan { change, force };
            match self.ask(&ask, ASK_TIMEOUT).await? {
                WireAnswer::Plan(plan) => Ok(*plan),
                other => Err(unexpected(&other)),
            }
        }
        .boxed()
    }

    fn change_membership(
        &self,
        change: MemberChange,
        options: MemberOptions,
    ) -> BoxFuture<'_, Result<MemberChanged, MemberError>> {
        async move {
            check_reason(options.force.as_ref())?;
            let force = options.force;
            let deadline = Instant::now() + options.wait;
            let plan = match self.ask(&WireAsk::Change { change, force }, ASK_TIMEOUT).await? {
                WireAnswer::Plan(plan) => *plan,
                other => return Err(unexpected(&other)),
            };
            let mut holds = plan.holds.clone();
            let mut finished = false;
            while !finished && Instant::now() < deadline {
                sleep(FOLLOW_INTERVAL).await;
                // A failed query is repeated: the change itself is committed.
                match timeout_at(deadline, self.membership()).await {
                    Ok(Ok(view)) => {
                        finished = view.next.is_none() && !catches_up(&view, change.node());
                        holds = view.holds;
                    }
                    // This node was the one to be removed, and has been notified.
                    _ if self.status().removed => finished = true,
                    Ok(Err(_)) | Err(_) => {}
                }
            }
            Ok(MemberChanged {
                plan,
                finished,
                holds,
            })
        }
        .boxed()
    }

    /// Sends a request to the leader, local or remote, and retries until it answers or `within` has passed.
    pub(crate) fn ask<'a>(&'a self, ask: &'a WireAsk, within: Duration) -> BoxFuture<'a, Answer> {
        async move {
            let deadline = Instant::now() + within;
            let mut cause = String::from("no leader is known");
            loop {
                let leader = match self.leader() {
                    Ok(leader) => leader,
                    Err(Down::Stopped(cause)) => return Err(MemberError::Stopped { cause }),
                    Err(Down::DiskFull(reason) | Down::Restarting(reason)) => {
                        cause = reason;
                        None
                    }
                };
                let attempt = match leader {
                    Some(leader) if leader == self.node_id => self.answer_here(ask, deadline).await,
                    Some(leader) => self.ask_leader(leader, ask, deadline).await,
                    None => Attempt::Retry(cause.clone()),
                };
                match attempt {
                    Attempt::Ended(Ok(WireAnswer::Refused(refusal))) => return Err(refusal.into()),
                    Attempt::Ended(answer) => return answer,
                    Attempt::Retry(reason) => cause = reason,
                }
                if !may_retry(deadline).await {
                    let waited = within;
                    return Err(MemberError::NoLeader { waited, cause });
                }
            }
        }
        .boxed()
    }

    async fn answer_here(&self, ask: &WireAsk, deadline: Instant) -> Attempt<Answer> {
        let answer = timeout_at(deadline, self.driver.answer(ask)).await;
        attempt(
            self.node_id,
            answer.unwrap_or_else(|_| WireAnswer::Unknown {
                cause: "the deadline passed before a quorum had stored the command".into(),
            }),
        )
    }

    async fn ask_leader(&self, leader: NodeId, ask: &WireAsk, deadline: Instant) -> Attempt<Answer> {
        if let Err(cause) = self.reach(leader).await {
            return Attempt::Retry(cause);
        }
        let changes = matches!(ask, WireAsk::Change { .. });
        let ask = match ask.clone() {
            WireAsk::Join(request) => WireAsk::ForwardedJoin(request),
            ask => ask,
        };
        let ask = (ask, Joiner::of_release());
        let call = self
            .transport
            .call::<AskMembership>(leader, &ask, CallCtx::until(deadline));
        match unless_replaced(call, self.replaced(leader)).await {
            Some(Ok(answer)) => attempt(leader, answer),
            Some(Err(error)) if changes && error.outcome() == Outcome::Unknown => {
                let cause = error.to_string();
                Attempt::Ended(Err(MemberError::Unknown { cause }))
            }
            Some(Err(error)) => Attempt::Retry(error.to_string()),
            None if changes => {
                let cause = leader_replaced(leader);
                Attempt::Ended(Err(MemberError::Unknown { cause }))
            }
            None => Attempt::Retry(leader_replaced(leader)),
        }
    }
}

fn attempt(asked: NodeId, answer: WireAnswer) -> Attempt<Answer> {
    match answer {
        WireAnswer::NotLeader { leader } => Attempt::Retry(not_leader(asked, leader)),
        WireAnswer::NotSettled => Attempt::Retry("the new leader is not ready yet".into()),
        WireAnswer::Unknown { cause } => Attempt::Ended(Err(MemberError::Unknown { cause })),
        answer => Attempt::Ended(Ok(answer)),
    }
}

/// Whether the plan waits for `node` to catch up.
fn catches_up(view: &MembershipView, node: NodeId) -> bool {
    let mut holds = view.holds.iter();
    holds.any(|hold| matches!(hold, StepBlocker::CatchingUp { .. }) && hold.node() == Some(node))
}
