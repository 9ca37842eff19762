//! Members of the Raft group.

use std::time::Duration;

use rivven_cluster::{
    NodeId,
    membership::{
        MemberChange, MemberChanged, MemberInfo, MemberOptions, MemberRole, MemberStep, MembershipError,
        MembershipPlan, MembershipView, QuorumState, StepBlocker,
    },
};

use super::{Params, Prepared, answer, respond};
use crate::{
    access::permission::Permission,
    api::{
        MemberChangedBody, MemberPlanBody, MemberStepBody, MemberWaitBody, MembershipBody,
        MembershipMemberBody, QuorumBody,
    },
    error::{ApiError, ok},
    query::Query,
};

/// Default time to wait for the end of a change.
const DEFAULT_WAIT: Duration = Duration::from_secs(30);

pub(crate) fn list(_: &mut Params<'_>) -> Prepared<MembershipBody> {
    answer(async |api| {
        let view = api.cluster.membership().await?;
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
    })
}

pub(crate) fn add(params: &mut Params<'_>) -> Prepared<MemberChangedBody> {
    let roles = [MemberRole::Auto, MemberRole::Voter, MemberRole::Observer];
    let roles = roles.map(|role| (role.as_str(), role));
    let node = params.id()?;
    let role = params.query.take_choice("role", &roles)?;
    change(MemberChange::Add { node, role }, params)
}

pub(crate) fn replace(params: &mut Params<'_>) -> Prepared<MemberChangedBody> {
    change(MemberChange::Replace { node: params.id()? }, params)
}

pub(crate) fn promote(params: &mut Params<'_>) -> Prepared<MemberChangedBody> {
    change(MemberChange::Promote { node: params.id()? }, params)
}

pub(crate) fn demote(params: &mut Params<'_>) -> Prepared<MemberChangedBody> {
    change(MemberChange::Demote { node: params.id()? }, params)
}

fn change(change: MemberChange, params: &mut Params<'_>) -> Prepared<MemberChangedBody> {
    match asked(&mut params.query)? {
        (true, options) => plan_only(change, options, params),
        (false, options) => apply(change, options),
    }
}

/// Whether the request only plans the change, and its options.
fn asked(query: &mut Query) -> Result<(bool, MemberOptions), ApiError> {
    let plan_only = query.take_flag("plan")?;
    let options = MemberOptions {
        force: query.take("force"),
        wait: query.take_time("wait_ms", DEFAULT_WAIT)?,
    };
    Ok((plan_only, options))
}

/// Answers with a [`MemberPlanBody`] in place of the declared body. It changes nothing, so viewers may ask for it.
fn plan_only(
    change: MemberChange,
    options: MemberOptions,
    params: &mut Params<'_>,
) -> Prepared<MemberChangedBody> {
    params.rules.needs = Permission::View;
    respond(async move |api, _| {
        let planned = api.cluster.plan_membership(Some(change), options.force).await?;
        ok(&plan(&planned))
    })
}

fn apply(change: MemberChange, options: MemberOptions) -> Prepared<MemberChangedBody> {
    answer(async move |api| Ok(changed(&api.cluster.change_membership(change, options).await?)))
}

/// Removes a node, with `revoke=true` together with its certificates. Everything is checked before anything is changed.
pub(crate) fn remove(params: &mut Params<'_>) -> Prepared<MemberChangedBody> {
    let node = params.id()?;
    let revokes = params.query.take_flag("revoke")?;
    let removal = MemberChange::Remove { node };
    let options = match asked(&mut params.query)? {
        (true, options) => return plan_only(removal, options, params),
        (false, options) if !revokes => return apply(removal, options),
        (false, options) => options,
    };
    params.rules.needs = Permission::Administer;
    answer(async move |api| {
        api.cluster.check_revoke_removed(node).await?;
        let view = api.cluster.membership().await?;
        let changed = if view.removed.contains(&node) {
            nothing_to_remove(&view)
        } else {
            let removed = api.cluster.change_membership(removal, options).await;
            changed(&removed.map_err(|error| not_removed(node, error))?)
        };
        if changed.finished {
            let revoked = api.cluster.revoke_removed(node, "the node was removed").await;
            revoked.map_err(|error| {
                let mut error = ApiError::from(error);
                error.body.message = format!("node {node} is removed, but {}", error.body.message);
                error.body.remedy = format!("run `rivven-node cert revoke --node {node}`");
                error
            })?;
        }
        Ok(changed)
    })
}

/// Failed removal, after which nothing is revoked.
fn not_removed(node: NodeId, error: MembershipError) -> ApiError {
    let mut error = ApiError::from(error);
    if error.body.code == "unknown-member" {
        error.body.remedy = format!("revoke its certificates with `rivven-node cert revoke --node {node}`");
    }
    error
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
