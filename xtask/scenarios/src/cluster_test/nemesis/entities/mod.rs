//! Scenario `entities`: a program on `rivven_node::main` under the nemesis, and then through two deploys. The first has a
//! broken release, and must stop at its first node. The second adds a field to an entity and to its call.
//!
//! The [`tallies`] are called throughout.

pub mod program;
pub(super) mod tallies;

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use rivven_cluster::{Client, HealthState, NodeId};
use rivven_node::harness::until;
use tokio::time::{Instant, sleep};

use self::program::{PRICES, Quote, Release, first, second};
use super::{client_host::ClientHost, deploy, fault::Fault, probes, start_as, stop};
use crate::cluster_test::context::{Context, STEP_LIMIT};

/// Node that gets each new release first.
const CANARY: NodeId = 1;

/// Number of entities or keys that a check calls, so that every node with shards owns some.
const SAMPLE: usize = 24;

/// Value of the field that only the second release knows.
const LABEL: &str = "second release";

/// Finding of a node whose `gain` fails.
const FINDING: &str = "shards-not-served";

/// Pause between two rounds of calls or two verdicts, and between two probes of the readiness.
const POLL_PAUSE: Duration = Duration::from_millis(200);
const PROBE_PAUSE: Duration = Duration::from_millis(20);

/// Time for which the broken release is watched after the verdict has named it.
const GATE_TIME: Duration = Duration::from_secs(2);

/// Longest time for which the controller holds shards back from a node that has failed again and again.
const MAX_HOLD_BACK: Duration = Duration::from_secs(320);

/// Creates the program of each release, and gives all nodes the first.
pub(super) fn install(context: &mut Context<'_>) -> Result<()> {
    // The last one that is installed stays selected.
    for release in Release::ALL.into_iter().rev() {
        context.install(release.name())?;
    }
    Ok(())
}

/// A kill, a pause and a cut, each for another node, because a node that has just failed owns no entities.
///
/// Clients still reach the node that is cut off, so they call an owner that has been replaced.
pub(super) fn faults(context: &mut Context<'_>) -> Vec<(NodeId, Fault)> {
    let mut nodes = context.harness.ids();
    let turn = context.choose(nodes.len() as u64);
    nodes.rotate_left(usize::try_from(turn).unwrap_or_default());
    let mut others = nodes.clone();
    others.remove(2);
    let cut = Fault::Cut {
        to: others.clone(),
        from: others,
    };
    nodes
        .into_iter()
        .zip([Fault::Killed, Fault::Suspended, cut])
        .collect()
}

/// Gives one node the second release and then the broken one, and at last gives all nodes the second.
///
/// `await_progress` waits until every worker has had a further call answered.
pub(super) async fn upgrade(
    context: &mut Context<'_>,
    clients: &ClientHost,
    await_progress: impl AsyncFn() -> Result<()>,
) -> Result<()> {
    let second = program(context, Release::Second);
    let broken = program(context, Release::Broken);
    deploy(context, CANARY, &second).await?;
    let limit = return_limit(context);
    let labelled = clients.with_client(async |client| label_some(client, limit).await)?;

    // Only the first release runs meanwhile, and it must keep the field that it does not know.
    stop(context, CANARY).await?;
    clients.with_client(async |client| rewrite(client, &labelled).await)?;

    start_as(context, CANARY, &broken)?;
    Box::pin(await_closed_gate(context)).await?;
    clients.with_client(async |client| quote_all(client).await)?;
    await_progress().await.context("beside the broken release")?;

    for node in context.harness.ids() {
        deploy(context, node, &second).await?;
        context.harness.wait_ready(&[node], STEP_LIMIT).await?;
        await_progress().await?;
    }
    clients.with_client(async |client| check_labels(client, &labelled).await)?;
    context.floor("entities that kept a new field", labelled.len(), 1)
}

fn program(context: &Context<'_>, release: Release) -> PathBuf {
    context.harness.dir().join(release.name())
}

/// Time within which a restarted node owns shards again. It grows with the faults that the node may have had.
fn return_limit(context: &Context<'_>) -> Duration {
    2 * STEP_LIMIT + context.duration.unwrap_or(MAX_HOLD_BACK).min(MAX_HOLD_BACK)
}

/// Sends labels to new entities until the second release has stored some. Returns the names of these entities.
async fn label_some(client: &Client, limit: Duration) -> Result<Vec<String>> {
    let label = async |number: usize| {
        let name = format!("witness-{number}");
        let add = second::Add {
            amount: 0,
            label: Some(LABEL.to_owned()),
        };
        let entity = client.entity::<second::Tally>(&name).with_timeout(STEP_LIMIT);
        let tally = Box::pin(entity.call(&add)).await?;
        anyhow::Ok(tally.label.is_some().then_some(name))
    };
    let deadline = Instant::now() + limit;
    let mut first_number = 0;
    loop {
        let numbers = first_number..first_number + SAMPLE;
        first_number = numbers.end;
        let answers = try_join_all(numbers.map(&label)).await?;
        let labelled = Vec::from_iter(answers.into_iter().flatten());
        if !labelled.is_empty() {
            return Ok(labelled);
        }
        ensure!(Instant::now() < deadline, "the second release serves no entity");
        sleep(POLL_PAUSE).await;
    }
}

/// Changes each of the entities once.
async fn rewrite(client: &Client, names: &[String]) -> Result<()> {
    for name in names {
        let entity = client.entity::<first::Tally>(name).with_timeout(STEP_LIMIT);
        Box::pin(entity.call(&first::Add { amount: 1 })).await?;
    }
    Ok(())
}

/// Checks that the entities have their label, and the change of [`rewrite`].
async fn check_labels(client: &Client, names: &[String]) -> Result<()> {
    let unlabelled = second::Add {
        amount: 0,
        label: None,
    };
    for name in names {
        let entity = client.entity::<second::Tally>(name).with_timeout(STEP_LIMIT);
        let tally = Box::pin(entity.call(&unlabelled)).await?;
        ensure!(
            tally.sum == 1 && tally.label.as_deref() == Some(LABEL),
            "after the first release has changed it, {name} is {tally:?}"
        );
    }
    Ok(())
}

/// Checks that the broken release is never ready, from its start until some time after the verdict has named it. A deploy
/// goes on at the first success of the probe.
async fn await_closed_gate(context: &Context<'_>) -> Result<()> {
    let mut health = context.harness.node(CANARY)?.health();
    let becomes_ready = async {
        // The probe fails until the node listens.
        while !health.is_ready().await.unwrap_or(false) {
            sleep(PROBE_PAUSE).await;
        }
    };
    let stays_named = async {
        await_finding(context).await?;
        sleep(GATE_TIME).await;
        Ok(())
    };
    tokio::select! {
        biased;
        () = becomes_ready => bail!("the broken release is ready"),
        named = stays_named => named,
    }
}

async fn await_finding(context: &Context<'_>) -> Result<()> {
    let probes = probes(&context.harness, &[]);
    until(
        "the verdict names the broken release",
        return_limit(context),
        || async {
            sleep(POLL_PAUSE).await;
            let verdict = probes.verdict(CANARY + 1).await?;
            let mut findings = verdict.findings.iter();
            let is_named = findings.any(|finding| finding.code == FINDING && finding.nodes.contains(&CANARY));
            (is_named && verdict.state != HealthState::Healthy)
                .then_some(())
                .ok_or(verdict.summary)
        },
    )
    .await
}

/// Checks that the keys of [`PRICES`] have owners that serve them.
async fn quote_all(client: &Client) -> Result<()> {
    let quote = async |number: usize| {
        let key = number.to_string();
        let owner = client.owner(PRICES, &key).with_timeout(STEP_LIMIT);
        let quoted = Box::pin(owner.call(&Quote {})).await;
        quoted.with_context(|| format!("key {key} of `{PRICES}` is not served"))
    };
    try_join_all((0..SAMPLE).map(quote)).await.map(drop)
}
