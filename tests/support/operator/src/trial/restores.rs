//! Restores of a backup that is older than the records, and than a topic.

use anyhow::{Context as _, Result, ensure};
use tokio::time::sleep;

use super::Trial;
use crate::{Site, mistake::Restore, operator::LATE_TOPIC};

impl<S: Site> Trial<S> {
    pub(super) async fn restore_old_backup(&mut self, restore: Restore) -> Result<()> {
        let operator = &mut self.operator;
        let member = operator.member()?;
        operator.site.create_topic(member, LATE_TOPIC, 1).await?;
        let records = operator.load.records()?.with_timeout(10 * S::SCALE.reading_time);
        records.partition(LATE_TOPIC, 0).await?.append("late").await?;
        operator.doomed.keys_except = Some(operator.saved_writes());
        for _ in 0..=u8::from(restore == Restore::Twice) {
            let mut nodes = operator.shuffled_nodes();
            if restore != Restore::Everywhere {
                nodes.truncate(1);
            }
            operator.restore(&nodes).await.context("no restore")?;
            operator.mend().await?;
        }
        // The nodes list such a topic at their next upkeep.
        sleep(2 * S::SCALE.reading_time).await;
        operator.mend().await?;
        let late = operator.load.records()?.partition(LATE_TOPIC, 0).await;
        let offsets = match late {
            Ok(log) => log.offsets().await,
            Err(error) => Err(error),
        };
        ensure!(
            offsets.as_ref().is_ok_and(|offsets| *offsets == (0..1)),
            "hidden: of a topic that is newer than the backup, {offsets:?} is left"
        );
        let member = operator.member()?;
        operator.site.delete_topic(member, LATE_TOPIC).await
    }
}
