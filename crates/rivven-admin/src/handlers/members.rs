//! Members of the Raft group.

use std::time::Duration;

use rivven_cluster::{
    MemberChange, MemberChanged, MemberInfo, MemberOptions, MemberRole, MemberStep, MembershipError,
    MembershipPlan, MembershipView, NodeId, QuorumState, StepBlocker,
};

use super::Handler;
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

pub(crate) fn list() -> Handler {
    Handler::read(async |api| {
        let view = api.cluster.membership().await?;
        ok(&MembershipBody {
            leader: view.leader,
            term: view.term,
            index: view.index,
            quorum: quorum(&view.quorum),
            members: view.members.into_iter().map(member).collect(),
            removed: view.removed.into_iter().collect(),
            next: view.next.as_ref().map(step),
            waits: waits(&view.holds),
        })
    })
}

pub(crate) fn add(node: NodeId, query: &mut Query) -> Result<Handler, ApiError> {
    let roles = [MemberRole::Auto, MemberRole::Voter, MemberRole::Observer];
    let role = query.take_choice("role", &roles.map(|role| (role.as_str(), role)))?;
    change(MemberChange::Add { node, role }, query)
}

pub(crate) fn change(change: MemberChange, query: &mut Query) -> Result<Handler, ApiError> {
    Ok(match asked(query)? {
        (true, options) => plan_only(change, options),
        (false, options) => apply(change, options),
    })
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

fn plan_only(change: MemberChange, options: MemberOptions) -> Handler {
    let handler = Handler::read(async move |api| {
        ok(&plan(
            &api.cluster.plan_membership(Some(change), options.force).await?,
        ))
    });
    Handler {
        is_plan: true,
        ..handler
    }
}

fn apply(change: MemberChange, options: MemberOptions) -> Handler {
    Handler::with_input(async move |api, _| {
        ok(&changed(&api.cluster.change_membership(change, options).await?))
    })
}

/// Removes a node, with `revoke=true` together with its certificates. Everything is checked before anything is changed.
pub(crate) fn remove(node: NodeId, query: &mut Query) -> Result<Handler, ApiError> {
    let revokes = query.take_flag("revoke")?;
    let removal = MemberChange::Remove { node };
    let options = match asked(query)? {
        (true, options) => return Ok(plan_only(removal, options)),
        (false, options) if !revokes => return Ok(apply(removal, options)),
        (false, options) => options,
    };
    let handler = Handler::with_input(async move |api, _| {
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
        ok(&changed)
    });
    Ok(Handler {
        also_needs: Permission::Administer,
        ..handler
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
