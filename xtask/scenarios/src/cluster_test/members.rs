//! Scenario with membership changes under load: nodes join, are removed, and return with another disk.

use std::time::Duration;

use rivven_admin::internal::{ChangeOptions, MembershipBody, MembershipMemberBody, ops};
use rivven_cluster::NodeId;
use rivven_node::{
    client::AdminClient,
    harness::{Load, until},
};
use tokio::time::Instant;

use super::context::{Context, STEP_LIMIT, writes_go_on};

/// Number of nodes that join.
const NEWCOMERS: u64 = 2;
/// Number of log entries that a healthy member may lack under load.
const CLOSE: u64 = 256;
/// Time limit of the answer to a change. It exceeds the time for which the asked node waits.
const ANSWER_LIMIT: Duration = Duration::from_secs(45);

pub(super) async fn run(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    context.create_topic().await?;
    let load = context.load("members")?;
    context.traffic(&load).await?;
    let joined = join(context, &load).await?;
    context.floor("members joined", joined, usize::try_from(NEWCOMERS)?)?;
    remove_leader(context, &load).await?;
    replace_disk(context, &load).await?;
    context.finish(load).await
}

/// Starts new nodes, which join without a command. Returns the number of those that became members.
async fn join(context: &mut Context<'_>, load: &Load) -> anyhow::Result<usize> {
    let founders = context.harness.ids();
    let first = founders.last().copied().unwrap_or(0) + 1;
    let newcomers: Vec<NodeId> = (first..first + NEWCOMERS).collect();
    let began = Instant::now();
    for node in &newcomers {
        context.harness.add(*node)?.start()?;
    }
    context.harness.wait_ready(&newcomers, STEP_LIMIT).await?;
    let all = founders.len() + newcomers.len();
    let settled = |view: &MembershipBody| {
        let living = view.members.iter().filter(|member| member.lives).count();
        living == all && view.next.is_none() && view.waits.is_empty()
    };
    let view = membership(context, "the newcomers are members", settled).await?;
    context.facts.time("joined", began.elapsed());
    context.facts.count("voters", view.quorum.voters);
    writes_go_on(load).await?;
    let members = view.members.iter();
    Ok(members
        .filter(|member| newcomers.contains(&member.node_id))
        .count())
}

/// Removes the leader through another node, and checks that the removed node reports it.
async fn remove_leader(context: &mut Context<'_>, load: &Load) -> anyhow::Result<()> {
    let leader = context.harness.wait_leader(STEP_LIMIT).await?;
    let began = Instant::now();
    remove(context, leader).await?;
    let gone = |view: &MembershipBody| {
        let member = view.members.iter().any(|member| member.node_id == leader);
        !member && view.removed.contains(&leader)
    };
    membership(context, "the leader is no member any more", gone).await?;
    context.facts.time("leader removed", began.elapsed());
    context.problem(leader, "member-removed").await?;
    let mut removed = context.harness.remove(leader)?;
    removed.kill()?;
    writes_go_on(load).await
}

/// Wipes the disk of a voter. The node is refused until its old disk is given up, and then rejoins.
async fn replace_disk(context: &mut Context<'_>, load: &Load) -> anyhow::Result<()> {
    let leader = context.harness.wait_leader(STEP_LIMIT).await?;
    let others: Vec<NodeId> = context.harness.ids();
    let others: Vec<NodeId> = others.into_iter().filter(|node| *node != leader).collect();
    let at = usize::try_from(context.choose(others.len() as u64))?;
    let lost = others.get(at).copied().unwrap_or(leader);
    context.harness.node_mut(lost)?.kill()?;
    context.harness.wipe(lost)?;
    context.harness.node_mut(lost)?.start()?;
    context.problem(lost, "instance-differs").await?;
    writes_go_on(load).await?;
    let began = Instant::now();
    replace(context, lost).await?;
    context.harness.wait_ready(&[lost], STEP_LIMIT).await?;
    // The node is a voter again, or a standby if its vote would make the number of voters even.
    let takes_part = |view: &MembershipBody| {
        let member = view.members.iter().find(|member| member.node_id == lost);
        let caught_up =
            |member: &MembershipMemberBody| member.lives && member.lag.is_some_and(|lag| lag < CLOSE);
        view.next.is_none() && member.is_some_and(caught_up)
    };
    membership(context, "the node with the new disk takes part", takes_part).await?;
    context.facts.time("disk replaced", began.elapsed());
    writes_go_on(load).await
}

async fn remove(context: &Context<'_>, id: NodeId) -> anyhow::Result<()> {
    let request = ops::RemoveMember {
        id,
        revoke: false,
        options: waiting(STEP_LIMIT),
    };
    client_beside(context, id).await?.send(request).await?;
    Ok(())
}

/// Gives up the data directory of a node.
pub(super) async fn replace(context: &Context<'_>, id: NodeId) -> anyhow::Result<()> {
    let request = ops::ReplaceMember {
        id,
        options: waiting(STEP_LIMIT),
    };
    client_beside(context, id).await?.send(request).await?;
    Ok(())
}

/// Options of a change of the members whose end the asked node awaits for `time`.
pub(crate) fn waiting(time: Duration) -> ChangeOptions {
    ChangeOptions {
        wait_ms: time.as_millis().try_into().ok(),
        ..ChangeOptions::default()
    }
}

/// Client of a ready node other than `node`, from which the command line would request a change.
async fn client_beside(context: &Context<'_>, node: NodeId) -> anyhow::Result<AdminClient> {
    let harness = &context.harness;
    let asked = until("another node is ready", STEP_LIMIT, || async move {
        for other in harness.running().into_iter().filter(|other| *other != node) {
            if harness.wait_ready(&[other], Duration::ZERO).await.is_ok() {
                return Ok(other);
            }
        }
        Err("none is".to_owned())
    })
    .await?;
    Ok(harness.node(asked)?.client().with_timeout(ANSWER_LIMIT))
}

/// Waits until the membership fulfils `is`.
async fn membership(
    context: &Context<'_>,
    what: &str,
    is: impl Fn(&MembershipBody) -> bool,
) -> anyhow::Result<MembershipBody> {
    let harness = &context.harness;
    let is = &is;
    until(what, STEP_LIMIT, || async move {
        let mut last = String::from("no node answered");
        for id in harness.running() {
            let client = harness.client(id);
            match client.map_err(|e| e.to_string())?.send(ops::Membership).await {
                Ok(view) if is(&view) => return Ok(view),
                Ok(view) => last = format!("{view:?}"),
                Err(error) => last = error.to_string(),
            }
        }
        Err(last)
    })
    .await
}
