//! Membership planning: the next step, and all steps of a requested change.

use std::time::Duration;

use rivven_types::NodeId;

use super::{
    Health, MemberChange, MemberCommand, MemberRefusal, MemberRole, MemberStep, MemberView, MembershipPlan,
    Policy, StepBlocker, View, goal, record::MAX_MEMBERS,
};

/// Maximum number of steps of one plan. Rebuilding a group of [`MAX_MEMBERS`] takes fewer.
const MAX_STEPS: usize = 8 * MAX_MEMBERS;

/// Next step and unmet conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Next {
    /// Step to take now, if there is one.
    pub step: Option<MemberStep>,
    /// Conditions that further steps wait for.
    pub holds: Vec<StepBlocker>,
}

impl View {
    /// Computes the next step.
    pub fn next(&self, policy: &Policy) -> Next {
        let mut holds = Vec::new();
        let step = step(self, policy, &mut holds);
        Next { step, holds }
    }

    /// Computes all steps of a change; without a change, the steps that are already pending.
    ///
    /// `forced` is the reason to continue although the group then tolerates no further failure.
    ///
    /// # Errors
    /// The change is not possible or not safe.
    pub fn plan(
        &self,
        policy: &Policy,
        change: Option<MemberChange>,
        forced: Option<&str>,
    ) -> Result<(MembershipPlan, Option<MemberCommand>), MemberRefusal> {
        let mut model = self.clone();
        let mut command = None;
        if let Some(change) = change {
            let written = self::command(self, policy, change, forced)?;
            model
                .records
                .apply(written.clone())
                .map_err(MemberRefusal::Refused)?;
            command = Some(written);
        }
        let waits = model.next(policy).holds;
        assume_caught_up(&mut model, policy);
        let mut steps = Vec::new();
        let last = loop {
            let next = model.next(policy);
            let Some(step) = next.step.filter(|_| steps.len() < MAX_STEPS) else {
                break next;
            };
            steps.push(step);
            model = model.after(step, policy);
        };
        if let Some(change) = change {
            refuse(&last.holds, change)?;
        }
        // Learners that lag at the start are reported, although the plan assumes that they catch up.
        let mut holds = last.holds;
        holds.extend(
            waits
                .into_iter()
                .filter(|hold| matches!(hold, StepBlocker::CatchingUp { .. })),
        );
        let plan = MembershipPlan {
            steps,
            holds,
            voters_before: self.voters(),
            voters_after: model.voters(),
            before: self.quorum(&self.voters(), policy),
            after: model.quorum(&model.voters(), policy),
        };
        Ok((plan, command))
    }
}

fn step(view: &View, policy: &Policy, holds: &mut Vec<StepBlocker>) -> Option<MemberStep> {
    let quorums = view.configs.iter().map(|voters| view.quorum(voters, policy));
    if let Some(quorum) = quorums.into_iter().find(|quorum| !quorum.is_live()) {
        holds.push(StepBlocker::NoQuorum { quorum });
        return None;
    }
    if view.is_joint() {
        return Some(MemberStep::FinishChange);
    }
    collect_member_holds(view, policy, holds);
    bind(view, policy)
        .or_else(|| add_learner(view))
        .or_else(|| goal::next(view, policy, holds))
        .or_else(|| remove(view))
}

/// Collects the conditions that members have to meet first.
fn collect_member_holds(view: &View, policy: &Policy, holds: &mut Vec<StepBlocker>) {
    for (node, member) in &view.members {
        if let (Some(bound), Some(found)) = (member.instance, member.health.proven)
            && bound != found
        {
            let node = *node;
            holds.push(StepBlocker::Differs { node, bound, found });
        }
    }
    let awaited = view.records.iter().filter(|(node, record)| {
        record.instance.is_none()
            && !record.leaving
            && (view.is_stale(*node) || !view.members.contains_key(node))
    });
    holds.extend(awaited.map(|(node, _)| StepBlocker::Awaited { node }));
    for node in view.learners() {
        let waits = view.may_vote(node) && view.lives(node, policy) && !view.is_ready(node, policy);
        if let Some(member) = view.members.get(&node).filter(|_| waits) {
            let lag = member.health.lag;
            holds.push(StepBlocker::CatchingUp { node, lag });
        }
    }
}

/// Binds a member to its verified data directory if it has none yet, and updates the address of a moved
/// member.
fn bind(view: &View, policy: &Policy) -> Option<MemberStep> {
    let mut members = view.members.keys().copied();
    let node = members.find(|node| view.bound(*node, policy).is_some())?;
    Some(MemberStep::Bind { node })
}

fn add_learner(view: &View) -> Option<MemberStep> {
    if view.members.len() >= MAX_MEMBERS {
        return None;
    }
    let joins = |(node, record): (NodeId, &super::MemberRecord)| {
        let joins = record.instance.is_some() && record.addr.is_some() && !record.leaving;
        (joins && !view.members.contains_key(&node)).then_some(MemberStep::AddLearner { node })
    };
    view.records.iter().find_map(joins)
}

/// Removes learners that are leaving or whose data directory is fenced, then blocks the ids of nodes that
/// have left.
fn remove(view: &View) -> Option<MemberStep> {
    let gone = |node: &NodeId| view.records.is_leaving(*node) || view.is_stale(*node);
    if let Some(node) = view.learners().find(gone) {
        return Some(MemberStep::RemoveLearner { node });
    }
    let left = |node: &NodeId| view.records.is_leaving(*node) && !view.members.contains_key(node);
    let forget = view.records.iter().map(|(node, _)| node).find(left);
    forget.map(|node| MemberStep::Forget { node })
}

impl View {
    /// Returns the view after a successful step, with new learners caught up.
    pub(crate) fn after(mut self, step: MemberStep, policy: &Policy) -> Self {
        match step {
            MemberStep::FinishChange => self.configs = vec![self.voters()],
            MemberStep::Bind { node } => {
                if let Some(((instance, addr), member)) =
                    self.bound(node, policy).zip(self.members.get_mut(&node))
                {
                    (member.instance, member.addr) = (instance, addr);
                }
            }
            MemberStep::AddLearner { node } => self.add_member(node),
            MemberStep::Promote { node } => self.vote(Some(node), None),
            MemberStep::Demote { node } => self.vote(None, Some(node)),
            MemberStep::Exchange { promote, demote } => self.vote(Some(promote), Some(demote)),
            MemberStep::HandOver { to } => self.leader = to,
            MemberStep::RemoveLearner { node } => {
                self.members.remove(&node);
            }
            MemberStep::Forget { node } => {
                // This command is never refused.
                let _ = self.records.apply(MemberCommand::Forget { node });
            }
        }
        self
    }

    fn vote(&mut self, promote: Option<NodeId>, demote: Option<NodeId>) {
        let mut voters = self.voters();
        voters.extend(promote);
        if let Some(node) = demote {
            voters.remove(&node);
        }
        self.configs = vec![voters];
    }

    fn add_member(&mut self, node: NodeId) {
        let record = self.records.get(node);
        let Some((instance, addr)) = record.and_then(|record| Some((record.instance, record.addr.clone()?)))
        else {
            return;
        };
        let health = Health {
            silent: Duration::ZERO,
            lag: Some(0),
            proven: instance,
        };
        let member = MemberView {
            instance,
            addr,
            health,
        };
        self.members.insert(node, member);
    }
}

/// Checks a requested change and converts it to a command for the member records.
pub(crate) fn command(
    view: &View,
    policy: &Policy,
    change: MemberChange,
    forced: Option<&str>,
) -> Result<MemberCommand, MemberRefusal> {
    let node = change.node();
    let member = view.members.get(&node);
    let known = member.is_some() || view.records.is_named(node);
    match change {
        MemberChange::Add { .. } => {}
        MemberChange::Promote { .. } | MemberChange::Demote { .. } if view.records.is_leaving(node) => {
            return Err(MemberRefusal::Leaving { node });
        }
        _ if !known => return Err(MemberRefusal::UnknownMember { node }),
        _ => {}
    }
    Ok(match change {
        MemberChange::Add { .. } if member.is_some() => return Err(MemberRefusal::AlreadyMember { node }),
        MemberChange::Add { role, .. } => MemberCommand::Welcome { node, role },
        MemberChange::Promote { .. } => MemberCommand::Order {
            node,
            role: MemberRole::Voter,
        },
        MemberChange::Demote { .. } => MemberCommand::Order {
            node,
            role: MemberRole::Observer,
        },
        MemberChange::Remove { .. } => MemberCommand::Leave {
            node,
            instance: member.and_then(|member| member.instance),
            forced: forced.map(str::to_owned),
        },
        MemberChange::Replace { .. } if !policy.bound => return Err(MemberRefusal::NotBound { node }),
        MemberChange::Replace { .. } if node == view.leader => return Err(MemberRefusal::Leads { node }),
        MemberChange::Replace { .. } if forced.is_none() && view.lives(node, policy) => {
            return Err(MemberRefusal::Lives { node });
        }
        MemberChange::Replace { .. } => MemberCommand::Replace {
            node,
            lost: member.and_then(|member| member.instance),
            forced: forced.map(str::to_owned),
        },
    })
}

/// Sets the lag of live learners to 0, because a plan assumes that they catch up.
fn assume_caught_up(model: &mut View, policy: &Policy) {
    let living: Vec<NodeId> = model
        .learners()
        .filter(|node| model.lives(*node, policy))
        .collect();
    for node in living {
        if let Some(member) = model.members.get_mut(&node) {
            member.health.lag = Some(0);
        }
    }
}

/// Refuses a change that could never be completed.
fn refuse(holds: &[StepBlocker], change: MemberChange) -> Result<(), MemberRefusal> {
    let about = |hold: &&StepBlocker| hold.node().is_none_or(|node| node == change.node());
    for hold in holds.iter().filter(about) {
        return Err(match *hold {
            StepBlocker::NoQuorum { quorum } => MemberRefusal::NoQuorum { quorum },
            StepBlocker::LosesQuorum { node, before, after } => {
                MemberRefusal::LosesQuorum { node, before, after }
            }
            StepBlocker::LosesSpare { node, before, after } => {
                MemberRefusal::LosesSpare { node, before, after }
            }
            StepBlocker::LastVoter { node } => MemberRefusal::LastVoter { node },
            StepBlocker::NoSuccessor { node } => MemberRefusal::NoSuccessor { node },
            StepBlocker::Awaited { .. }
            | StepBlocker::CatchingUp { .. }
            | StepBlocker::Differs { .. }
            | StepBlocker::NoReplacement { .. } => continue,
        });
    }
    Ok(())
}
