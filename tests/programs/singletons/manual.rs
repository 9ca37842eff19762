//! Singleton, as `docs/singletons.md` shows it.

use rivven_cluster::{Cluster, Result};
use std::time::Duration;

pub(crate) fn offer(node: &Cluster, pause: Duration) -> Result<()> {
    node.singleton("billing", async move |run| {
        let invoices = run.key::<u64>("invoices").only_if(run.is_held());
        loop {
            invoices.update(|sent| *sent += 1).await?;
            tokio::select! {
                () = run.cancelled() => return Ok(()),
                () = tokio::time::sleep(pause) => {}
            }
        }
    })?;
    Ok(())
}
