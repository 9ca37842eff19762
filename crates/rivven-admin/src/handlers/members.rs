//! Members of the Raft group.

use std::time::Duration;

use rivven_cluster::{
    NodeId,
    membership::{
        MemberChange, MemberChanged, MemberInfo, MemberOptions, MemberRole, MemberStep, MembershipError,
        MembershipPlan, MembershipView, QuorumState, StepBlocker,
    },
};
use rivven_types::{Explain as _, codes};

use super::{Api, Call, Rules, operation::operation};
use crate::{
    access::permission::Permission,
    api::{
        MemberChangedBody, MemberPlanBody, MemberStepBody, MemberWaitBody, MembershipBody,
        MembershipMemberBody, QuorumBody,
    },
    error::{Answer, ApiError, ok},
    query::{field::parameters, time_limit},
};

/// Default time to wait for the end of a change.
const DEFAULT_WAIT: Duration = Duration::from_secs(30);

operation! {
    /// List the members according to the Raft leader, with pending changes.
    Membership
    GET "/v1/membership" -> MembershipBody;
    tag: Nodes, needs: View, cost: CORE_READ;
    answer: list
}

async fn list(_: Membership, call: Call) -> Result<MembershipBody, ApiError> {
    let view = call.cluster.membership().await?;
    Ok(MembershipBody {
        leader: view.leader,
        term: view.term,
        index: view.index,
        quorum: quorum(&view.quorum),
        members: view.members.into_iter().map(member).collect(),
        named: view.named.into_iter().collect(),
        removed: view.removed.into_iter().collect(),
        next: view.next.as_ref().map(step),
        waits: waits(&view.holds),
    })
}

parameters! {
    /// Parameters of every change of the membership.
    ChangeOptions {
        /// Only list the steps of the change. A viewer may ask for this.
        plan: bool,
        /// Reason to make the change although a safety check refuses it.
        force: Option<String>,
        /// Longest wait for the end of the change. Default: 30,000; at most 60,000.
        wait_ms: Option<u64>,
    }
}

impl ChangeOptions {
    /// A plan changes nothing, so viewers may ask for it.
    const fn rules(&self, rules: &mut Rules) {
        if self.plan {
            rules.needs = Permission::View;
        }
    }

    fn of_change(self) -> MemberOptions {
        MemberOptions {
            force: self.force,
            wait: time_limit(self.wait_ms, DEFAULT_WAIT),
        }
    }
}

operation! {
    /// Readmit a removed node, or set the role of a new one.
    AddMember {
        /// Id of the node.
        id: NodeId,
        /// Role that overrides the one in the configuration of the node.
        role: Option<MemberRole>,
        /// Plan, force and wait.
        options: ChangeOptions,
    }
    POST "/v1/members/{id}" -> MemberChangedBody | MemberPlanBody;
    tag: Nodes, needs: Manage, cost: CORE_WRITE, audit: "member.add";
    respond: add, rules: |request, rules| request.options.rules(rules)
}

async fn add(request: AddMember, call: Call) -> Answer {
    let AddMember {
        id: node,
        role,
        options,
    } = request;
    change(&call, MemberChange::Add { node, role }, options).await
}

operation! {
    /// Replace the lost data directory of a member by a new one.
    ReplaceMember {
        /// Id of the node.
        id: NodeId,
        /// Plan, force and wait.
        options: ChangeOptions,
    }
    POST "/v1/members/{id}/replace" -> MemberChangedBody | MemberPlanBody;
    tag: Nodes, needs: Manage, cost: CORE_WRITE, audit: "member.replace";
    respond: replace, rules: |request, rules| request.options.rules(rules)
}

async fn replace(ReplaceMember { id: node, options }: ReplaceMember, call: Call) -> Answer {
    change(&call, MemberChange::Replace { node }, options).await
}

operation! {
    /// Make a member a voter.
    PromoteMember {
        /// Id of the node.
        id: NodeId,
        /// Plan, force and wait.
        options: ChangeOptions,
    }
    POST "/v1/members/{id}/promote" -> MemberChangedBody | MemberPlanBody;
    tag: Nodes, needs: Manage, cost: CORE_WRITE, audit: "member.promote";
    respond: promote, rules: |request, rules| request.options.rules(rules)
}

async fn promote(PromoteMember { id: node, options }: PromoteMember, call: Call) -> Answer {
    change(&call, MemberChange::Promote { node }, options).await
}

operation! {
    /// Make a member an observer.
    DemoteMember {
        /// Id of the node.
        id: NodeId,
        /// Plan, force and wait.
        options: ChangeOptions,
    }
    POST "/v1/members/{id}/demote" -> MemberChangedBody | MemberPlanBody;
    tag: Nodes, needs: Manage, cost: CORE_WRITE, audit: "member.demote";
    respond: demote, rules: |request, rules| request.options.rules(rules)
}

async fn demote(DemoteMember { id: node, options }: DemoteMember, call: Call) -> Answer {
    change(&call, MemberChange::Demote { node }, options).await
}

async fn change(api: &Api, change: MemberChange, options: ChangeOptions) -> Answer {
    if options.plan {
        return ok(&plan(
            &api.cluster.plan_membership(Some(change), options.force).await?,
        ));
    }
    ok(&changed(
        &api.cluster.change_membership(change, options.of_change()).await?,
    ))
}

operation! {
    /// Remove a member from the cluster.
    RemoveMember {
        /// Id of the node.
        id: NodeId,
        /// Also revoke the certificates of the node. Needs the role `admin`.
        revoke: bool,
        /// Plan, force and wait.
        options: ChangeOptions,
    }
    DELETE "/v1/members/{id}" -> MemberChangedBody | MemberPlanBody;
    tag: Nodes, needs: Manage, cost: CORE_WRITE, audit: "member.remove";
    respond: remove, rules: removal_rules
}

/// Removes a node, with `revoke=true` together with its certificates. Everything is checked before anything is changed.
async fn remove(request: RemoveMember, call: Call) -> Answer {
    let node = request.id;
    let options = request.options;
    let removal = MemberChange::Remove { node };
    if options.plan || !request.revoke {
        return change(&call, removal, options).await;
    }
    call.cluster.check_revoke_removed(node)?;
    let view = call.cluster.membership().await?;
    let changed = if view.removed.contains(&node) {
        nothing_to_remove(&view)
    } else {
        let removed = call.cluster.change_membership(removal, options.of_change()).await;
        changed(&removed.map_err(|error| not_removed(node, error))?)
    };
    if changed.finished {
        let revoked = call.cluster.revoke_removed(node, "the node was removed").await;
        revoked.map_err(|error| {
            let error = error.explain().after(format!("node {node} is removed, but "));
            error.with_remedy(format!("run `rivven-node cert revoke --node {node}`"))
        })?;
    }
    ok(&changed)
}

const fn removal_rules(request: &RemoveMember, rules: &mut Rules) {
    if request.revoke {
        rules.needs = Permission::Administer;
    }
    request.options.rules(rules);
}

/// Failed removal, after which nothing is revoked.
fn not_removed(node: NodeId, error: MembershipError) -> ApiError {
    if error.code() != codes::UNKNOWN_MEMBER {
        return error.into();
    }
    ApiError::from(error).with_remedy(format!(
        "revoke its certificates with `rivven-node cert revoke --node {node}`"
    ))
}

/// Answer for a node that was removed before.
fn nothing_to_remove(view: &MembershipView) -> MemberChangedBody {
    let plan = MemberPlanBody {
        steps: Vec::new(),
        waits: Vec::new(),
        voters_before: Vec::new(),
        voters_after: Vec::new(),
        before: quorum(&view.quorum),
        after: quorum(&view.quorum),
    };
    MemberChangedBody {
        plan,
        finished: true,
        waits: Vec::new(),
    }
}

fn changed(changed: &MemberChanged) -> MemberChangedBody {
    MemberChangedBody {
        plan: plan(&changed.plan),
        finished: changed.finished,
        waits: waits(&changed.holds),
    }
}

fn member(member: MemberInfo) -> MembershipMemberBody {
    MembershipMemberBody {
        node_id: member.node,
        standing: member.standing.as_str().to_owned(),
        role: member.role.as_str().to_owned(),
        zone: Some(member.zone).filter(|zone| !zone.is_empty()),
        address: member.addr.map(|addr| addr.to_string()),
        instance_id: member.instance.map(|instance| instance.to_string()),
        lives: member.lives,
        silent_ms: member.silent_ms,
        lag: member.lag,
        leaving: member.leaving,
        priority: member.priority,
    }
}

fn plan(plan: &MembershipPlan) -> MemberPlanBody {
    MemberPlanBody {
        steps: plan.steps.iter().map(step).collect(),
        waits: waits(&plan.holds),
        voters_before: plan.voters_before.iter().copied().collect(),
        voters_after: plan.voters_after.iter().copied().collect(),
        before: quorum(&plan.before),
        after: quorum(&plan.after),
    }
}

fn quorum(quorum: &QuorumState) -> QuorumBody {
    QuorumBody {
        voters: quorum.voters,
        live: quorum.live,
        needed: quorum.needed,
        spare: quorum.tolerated_failures(),
    }
}

fn step(step: &MemberStep) -> MemberStepBody {
    MemberStepBody {
        step: step.name().to_owned(),
        nodes: step.nodes(),
        text: step.to_string(),
    }
}

fn waits(holds: &[StepBlocker]) -> Vec<MemberWaitBody> {
    let wait = |hold: &StepBlocker| MemberWaitBody {
        code: hold.name().to_owned(),
        node_id: hold.node(),
        text: hold.to_string(),
    };
    holds.iter().map(wait).collect()
}
