//! The program of `docs/locks.md`.

use rivven_cluster::{Client, Result};

pub(crate) async fn publish(client: &Client, plan: &str) -> Result<()> {
    let guard = client.lock("planner").lock().await?;
    client.key("plan").only_if(guard.is_held()).put(plan).await?;
    guard.unlock().await?;
    Ok(())
}
