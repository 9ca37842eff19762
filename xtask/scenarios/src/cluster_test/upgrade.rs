//! Upgrades from earlier releases, whose programs are built from their commits.

pub(super) mod records;

use rivven_node::harness::{STOP_GRACE, until};

use super::{
    context::{Context, PARTITIONS, STEP_LIMIT},
    nemesis::{self, Extra},
    restart,
};

/// Commit of the release before this one.
pub(super) const PREVIOUS_RELEASE: &str = "ee99fb3e834e9e160d095df8d33cb44621ea795a";

/// First release with records, whose clients and nodes lack the later methods for them.
pub(super) const FIRST_WITH_RECORDS: &str = "1f99e114831cac050d1b90882f864ed9c47377dc";

/// First release that can be upgraded node by node.
pub(super) const WIRE_VERSION_1: &str = "210dbfa058a364ae4944e527a56e7db9892891c1";

/// Commit whose nodes only speak version 0 of the wire protocol.
pub(super) const WIRE_VERSION_0: &str = "44a43d79c6ae599b443a4cb315e4cec815597410";

/// Restarts one node after the other under load with this release, then with the previous one again, then with this
/// one.
pub(super) async fn rolling(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    context.create_topic().await?;
    let load = context.load("upgrade")?;
    let previous = context.harness.binary().to_owned();
    let this = context.binary.clone();
    for program in [&this, &previous, &this] {
        for id in context.harness.ids() {
            context.harness.node_mut(id)?.set_binary(program);
            restart::in_order(context, id, &load).await?;
        }
    }
    restart::finish_without_failures(context, load).await
}

/// Runs the nemesis on a cluster that is halfway through an upgrade.
pub(super) async fn mixed_nemesis(context: &mut Context<'_>) -> anyhow::Result<()> {
    let this = context.binary.clone();
    for id in context.harness.ids().into_iter().step_by(2) {
        context.harness.node_mut(id)?.set_binary(&this);
    }
    nemesis::random::run(context, Extra::Nothing).await
}

/// Follows the release notes: stops all nodes, and starts them with this release. Before that, a node of this release
/// among earlier ones must be refused with the remedy.
pub(super) async fn from_wire_version_0(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    context.create_topic().await?;
    let load = context.load("upgrade")?;
    context.traffic(&load).await?;
    let history = load.stop().await?;
    let ids = context.harness.ids();
    let this = context.binary.clone();
    if let Some(first) = ids.first() {
        let node = context.harness.node_mut(*first)?;
        node.terminate(STOP_GRACE).await?;
        node.set_binary(&this);
        node.start()?;
        let node = context.harness.node(*first)?;
        until("the node names the remedy", STEP_LIMIT, || async move {
            let log = node.log_text().map_err(|e| e.to_string())?;
            let told = log.contains("no common protocol version") && log.contains("stop all nodes");
            told.then_some(()).ok_or(log)
        })
        .await?;
    }
    context.harness.stop_all().await?;
    for id in &ids {
        context.harness.node_mut(*id)?.set_binary(&this);
    }
    context.harness.start_all()?;
    context.harness.wait_ready(&ids, STEP_LIMIT).await?;
    let leader = context.harness.wait_leader(STEP_LIMIT).await?;
    let partitions = usize::try_from(PARTITIONS)?;
    context
        .harness
        .wait_partition_leaders(leader, partitions, &[], STEP_LIMIT)
        .await?;
    context.verify(&history).await?;
    context.harness.stop_all().await
}
