//! Upgrades from the previous release, whose program is built from its commit.

pub(super) mod records;

use anyhow::{Context as _, Result, ensure};
use rivven_admin::internal::ops;

use super::{
    context::Context,
    nemesis::{self, Extra},
    restart,
};

/// Commit of the release before this one.
pub(super) const PREVIOUS_RELEASE: &str = "ee99fb3e834e9e160d095df8d33cb44621ea795a";

/// Restarts one node after the other under load with this release, then with the previous one again, then with this
/// one.
pub(super) async fn rolling(context: &mut Context<'_>) -> Result<()> {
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
pub(super) async fn mixed_nemesis(context: &mut Context<'_>) -> Result<()> {
    let this = context.binary.clone();
    for id in context.harness.ids().into_iter().step_by(2) {
        context.harness.node_mut(id)?.set_binary(&this);
    }
    nemesis::random::run(context, Extra::Nothing).await
}

/// Finalises the highest feature level that the nodes support, which ends the time for rollbacks.
pub(super) async fn finalize(context: &Context<'_>) -> Result<()> {
    let mut admin = context.harness.node(1)?.client();
    let features = admin.send(ops::Features).await?.features;
    let feature = features.iter().find(|feature| feature.feature == "rivven");
    let feature = feature.context("the cluster has no feature `rivven`")?;
    ensure!(
        feature.finalized < feature.common,
        "level {} is finalised already, so the rollbacks have not tested an open one",
        feature.finalized
    );
    admin
        .send(ops::FinalizeFeature {
            name: feature.feature.clone(),
            level: feature.common,
        })
        .await?;
    Ok(())
}
