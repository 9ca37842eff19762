//! Three processes lose their leader under load. A test binary of its own, because it belongs to the first tier.

use std::time::Duration;

use rivven_node::{
    client::ReadLevel,
    harness::{Harness, HarnessOptions, Load, LoadOptions},
};

/// Time limit of each step, whose duration does not matter.
const LIMIT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn no_acknowledged_write_is_lost_when_the_leader_is_killed() -> anyhow::Result<()> {
    let mut harness = Harness::start(HarnessOptions {
        nodes: 3,
        // A busy machine must not cause further elections.
        election_timeout_ms: (750, 1_500),
        ..HarnessOptions::new(env!("CARGO_BIN_EXE_rivven-node"))
    })?;
    harness.wait_ready(&harness.ids(), LIMIT).await?;
    let load = Load::start(&harness, &LoadOptions::new("fail-over"))?;
    load.wait_acknowledged(50, LIMIT).await?;

    let leader = harness.wait_leader(LIMIT).await?;
    harness.node_mut(leader)?.kill()?;
    load.wait_acknowledged(50, LIMIT).await?;
    let history = load.stop().await?;

    harness.node_mut(leader)?.start()?;
    harness.wait_ready(&harness.ids(), LIMIT).await?;
    for id in harness.ids() {
        let verdict = history.verify(&harness, id, ReadLevel::Linearizable).await?;
        assert_eq!(verdict.lost(), 0, "node {id}: {verdict:?}");
    }
    Ok(())
}
