//! Clocks that step by hours or days, while records are kept for an hour.

use anyhow::Result;
use rivven_cluster::{NodeId, monitoring::ProblemKind};
use tokio::time::sleep;

use super::Trial;
use crate::Site;

impl<S: Site> Trial<S> {
    /// Steps the clocks of two nodes, which run or are stopped. The advice sets them right again.
    pub(super) async fn step_clocks(&mut self, hours: [i64; 2]) -> Result<()> {
        let nodes = self.operator.shuffled_nodes();
        self.stop_some(&nodes).await?;
        for (node, hours) in nodes.iter().zip(hours) {
            self.operator.site.set_clock(*node, hours)?;
        }
        self.operator.start_stopped().await?;
        self.operator.await_finding(&[ProblemKind::ClockOff]).await?;
        self.let_retention_run().await?;
        self.stop_some(&nodes).await?;
        self.operator.start_stopped().await?;
        self.operator.await_finding(&[ProblemKind::ClockOff]).await?;
        self.operator.mend().await?;
        self.let_retention_run().await
    }

    /// Stops none of `nodes`, the first, or all.
    async fn stop_some(&mut self, nodes: &[NodeId]) -> Result<()> {
        let count = match self.operator.random.below(3) {
            0 => return Ok(()),
            1 => 1,
            _ => nodes.len(),
        };
        self.operator
            .stop_somehow(nodes.get(..count).unwrap_or(nodes))
            .await
    }

    /// Gives retention the time to remove records that have a wrong time, and checks that it has not.
    async fn let_retention_run(&mut self) -> Result<()> {
        self.operator.load.served(1).await?;
        sleep(3 * S::SCALE.reading_time).await;
        self.operator.check_all_is_kept().await
    }
}
