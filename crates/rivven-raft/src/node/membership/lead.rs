//! Leader side of membership queries and changes.

use std::collections::BTreeSet;

use metrics::counter;
use rivven_kv::Refusal;
use rivven_raft_client::{
    ObservedResult, OwnChange,
    system::{
        SystemResponse,
        membership::{
            JoinRequest, MAX_PRIORITY, MemberChange, MemberCommand, MemberRefusal, MembershipEventKind,
            MembershipView, View,
        },
    },
};
use rivven_types::{InstanceId, NodeId};

use super::driver::{Basis, Driver};
use crate::{
    metrics::MEMBERS_REFUSED,
    wire::membership::{WireAnswer, WireAsk},
};

impl Driver {
    /// Answers a request as the leader.
    pub(crate) async fn answer(&self, ask: &WireAsk) -> WireAnswer {
        // Serialise changes from the check until the command is in the log.
        let _one_at_a_time = match ask {
            WireAsk::Change { .. } | WireAsk::Join(_) | WireAsk::ForwardedJoin(_) => {
                Some(self.changing.lock().await)
            }
            WireAsk::View | WireAsk::Plan { .. } => None,
        };
        let Some((view, basis)) = self.observe().await else {
            let leader = self.source.leader().ok().flatten();
            return if leader == Some(self.node_id) {
                WireAnswer::NotSettled
            } else {
                WireAnswer::NotLeader { leader }
            };
        };
        match ask {
            WireAsk::View => WireAnswer::View(Box::new(self.view(&view, &basis))),
            WireAsk::Plan { change, force } => match view.plan(&self.policy, *change, force.as_deref()) {
                Ok((plan, _)) => WireAnswer::Plan(Box::new(plan)),
                Err(refusal) => WireAnswer::Refused(refusal),
            },
            WireAsk::Change { change, force } => {
                count_refusal(self.change(&view, *change, force.as_deref()).await)
            }
            WireAsk::Join(request) | WireAsk::ForwardedJoin(request) => {
                let answer = self.join(&view, request).await;
                if !is_known(&view, request) {
                    self.report_join(request, &answer);
                }
                count_refusal(answer)
            }
        }
    }

    /// Names `nodes` and all members, if this node leads and the feature level allows it. May fail without notice.
    pub(crate) async fn name(&self, mut nodes: BTreeSet<NodeId>) {
        let level = self.shared.read_system(|system| system.features.rivven_level());
        if level.await < MemberCommand::NAMES_LEVEL {
            return;
        }
        let Some((view, _)) = self.observe().await else {
            return;
        };
        // A founder has no record until it has announced itself.
        nodes.extend(view.members.keys());
        if let Some(command) = view.records.naming(nodes) {
            let _ = self.write(command).await;
        }
    }

    async fn change(&self, view: &View, change: MemberChange, force: Option<&str>) -> WireAnswer {
        let (plan, command) = match view.plan(&self.policy, Some(change), force) {
            Ok(planned) => planned,
            Err(refusal) => return WireAnswer::Refused(refusal),
        };
        tracing::info!(
            node_id = self.node_id,
            ?change,
            forced = force,
            steps = ?plan.steps,
            "membership change requested"
        );
        match command {
            Some(command) => self.propose(command, WireAnswer::Plan(Box::new(plan))).await,
            None => WireAnswer::Plan(Box::new(plan)),
        }
    }

    async fn join(&self, view: &View, request: &JoinRequest) -> WireAnswer {
        let node = request.node;
        // Checked before the proposal, so that a node that keeps asking adds nothing to the log.
        if let Err(refusal) = view.records.check_named(node) {
            return WireAnswer::Refused(MemberRefusal::Refused(refusal));
        }
        let bound = view.members.get(&node).and_then(|member| member.instance);
        let lost = bound.filter(|bound| *bound != request.instance && !view.is_stale(node));
        let replaced = match lost {
            None => None,
            Some(lost) => match self.replace(view, request, lost).await {
                Ok(view) => Some(view),
                Err(answer) => return answer,
            },
        };
        let view = replaced.as_ref().unwrap_or(view);
        let priority = request.priority.min(MAX_PRIORITY);
        if is_known(view, request) && view.records.priority(node) == priority {
            return WireAnswer::Joined;
        }
        let command = MemberCommand::Join(request.clone());
        self.propose(command, WireAnswer::Joined).await
    }

    /// Handles a member that presents a new data directory: fences the old one if the policy allows it, and
    /// returns the updated view.
    async fn replace(
        &self,
        view: &View,
        request: &JoinRequest,
        lost: InstanceId,
    ) -> Result<View, WireAnswer> {
        let node = request.node;
        let found = request.instance;
        view.may_replace(&self.policy, node).map_err(|why| {
            let refusal = why.refusal(&self.policy, (node, lost, found));
            WireAnswer::Refused(MemberRefusal::Refused(refusal))
        })?;
        tracing::warn!(
            node_id = self.node_id,
            peer = node,
            %lost,
            %found,
            "a member returned with an empty disk; fencing its old data directory"
        );
        let command = MemberCommand::Replace {
            node,
            lost: Some(lost),
            forced: None,
        };
        match self.propose(command, WireAnswer::Joined).await {
            WireAnswer::Joined => {}
            answer => return Err(answer),
        }
        let change = &MembershipEventKind::Replaced(None);
        let reason = "it returned with an empty disk";
        self.report(
            OwnChange::Member { node, change, reason },
            ObservedResult::Applied(None),
        );
        let (view, _) = self.observe().await.ok_or(WireAnswer::NotSettled)?;
        Ok(view)
    }

    /// Reports the answer to a node that asked to join, or whose announcement has changed.
    fn report_join(&self, request: &JoinRequest, answer: &WireAnswer) {
        let refusal = match answer {
            WireAnswer::Refused(refusal) => Some(Refusal::new(refusal.code(), refusal.to_string())),
            _ => None,
        };
        let result = match (answer, &refusal) {
            (_, Some(refusal)) => ObservedResult::Refused(refusal),
            (WireAnswer::Joined, None) => ObservedResult::Applied(None),
            (WireAnswer::Unknown { .. }, None) => ObservedResult::Unknown,
            // The node asks again.
            _ => return,
        };
        self.report(OwnChange::Join(request), result);
    }

    /// Proposes a command and returns `done` if it is applied.
    async fn propose(&self, command: MemberCommand, done: WireAnswer) -> WireAnswer {
        match self.write(command).await {
            Ok(SystemResponse::Refused(refusal)) => WireAnswer::Refused(MemberRefusal::Refused(refusal)),
            Ok(_) => done,
            Err(answer) => answer,
        }
    }

    /// Builds the public view of the membership.
    fn view(&self, view: &View, basis: &Basis) -> MembershipView {
        let position = (basis.term, basis.membership.map_or(0, |id| id.index));
        view.describe(&self.policy, position, self.shared.journal().events())
    }
}

/// Whether the records have the data directory, address, zone and role that a node announces.
fn is_known(view: &View, request: &JoinRequest) -> bool {
    view.records.get(request.node).is_some_and(|record| {
        record.instance == Some(request.instance)
            && record.addr.as_ref() == Some(&request.addr)
            && (record.zone.as_str(), record.configured) == (request.zone.as_str(), request.role)
    })
}

/// Counts the answer in the metrics if it is a refusal.
fn count_refusal(answer: WireAnswer) -> WireAnswer {
    if let WireAnswer::Refused(refusal) = &answer {
        counter!(MEMBERS_REFUSED, "reason" => refusal.code().to_owned()).increment(1);
    }
    answer
}
