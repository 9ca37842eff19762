//! Scenario with hosts whose clocks differ.

use super::context::{Context, STEP_LIMIT};

/// Tolerated difference between the clocks of two hosts. Certificates are backdated by an hour.
const TOLERATED_S: i64 = 30 * 60;
/// Clock offset at which no certificate of the cluster is valid yet.
const BEFORE_ALL_S: i64 = -5 * 3600;
/// Code of the error that asks the operator to check the clock.
const NOT_YET_VALID: &str = "certificate-not-yet-valid";

/// Two clocks are half an hour fast and slow. Then one is hours slow, until it is corrected.
pub(super) async fn run(context: &mut Context<'_>) -> anyhow::Result<()> {
    let ids = context.harness.ids();
    for (id, clock) in ids.iter().zip([TOLERATED_S, -TOLERATED_S]) {
        context.host(*id)?.set_clock(clock)?;
    }
    let (leader, load) = context.under_load().await?;
    let (id, _) = context.two_others(leader)?;
    context.host(id)?.set_clock(BEFORE_ALL_S)?;
    context.restart_until_it_says(id, NOT_YET_VALID).await?;
    context.host(id)?.set_clock(0)?;
    context.restart(id)?;
    context.harness.wait_ready(&ids, STEP_LIMIT).await?;
    context.finish(load).await
}
