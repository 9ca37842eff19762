//! Simulation of an operator who makes a mistake with files, backups or clocks, and then does what the cluster advises.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

mod advice;
mod commands;
mod files;
mod ledger;
mod load;
mod mistake;
mod shift;
mod site;

use std::{ops::Range, time::Duration};

use rivven_cluster::TopicSpec;
use rivven_sim::{Volume, World};
use tokio::time::sleep;

pub use self::mistake::Mistake;
use self::{
    commands::LATE_TOPIC,
    files::Copies,
    mistake::{Content, Kind, Restore},
    shift::Checked,
    site::{Doomed, Site},
};

/// Simulated time that one mistake takes, roughly.
const ROUND_TIME: Duration = Duration::from_secs(30);

/// Steps of a wrong clock, in hours. Records are kept for one.
const CLOCK_STEPS: [i64; 4] = [2, 13, 48, 30 * 24];

/// Makes some of `mistakes` for about this long, one after the other, under a load of keys, a lock, records and a group.
/// Consecutive seeds begin with consecutive mistakes.
///
/// # Panics
/// There are fewer than three nodes.
pub async fn no_mistake_mixes_destroys_or_hides(
    world: World,
    nodes: u64,
    time: Duration,
    mistakes: Vec<Mistake>,
) {
    assert!(nodes >= 3, "the scenario needs three nodes");
    let rounds = time.as_secs().div_ceil(ROUND_TIME.as_secs());
    let mut chance = world.chance(2);
    let count = mistakes.len() as u64;
    let numbers = (0..rounds).map(|round| {
        if round == 0 {
            world.seed() % count
        } else {
            chance.below(count)
        }
    });
    let planned: Vec<Mistake> = numbers
        .map(|number| mistakes[usize::try_from(number).unwrap()])
        .collect();
    let is_foreign =
        |mistake: &Mistake| matches!(mistake.0, Kind::Files(wrong) if wrong.content == Content::Foreign);
    let has_foreign = planned.iter().any(is_foreign);
    let mut site = Site::start(&world, nodes, has_foreign).await;
    let mut foreign = Copies::new();
    if has_foreign {
        // It may have more data than the real one, or less.
        sleep(chance.millis(500, 3_000)).await;
        foreign = site.copy_all(&[Volume::DataDir, Volume::Program]);
        site.found_again().await;
    }
    for mistake in &planned {
        site.note(&format!("mistake {mistake}"));
        world.trace().count(&mistake.to_string());
        if let Err(violation) = Box::pin(site.round(*mistake, &foreign)).await {
            return world.violation(format_args!("{mistake}: {violation}"));
        }
    }
    if planned.is_empty() {
        world.violation("only 0 mistakes were made");
    }
}

impl Site {
    async fn round(&mut self, Mistake(kind): Mistake, foreign: &Copies) -> Checked {
        self.load.served().await?;
        self.save_backup(1)
            .await
            .map_err(|error| format!("no backup: {error}"))?;
        sleep(self.chance.millis(300, 1_500)).await;
        match kind {
            Kind::Files(wrong) => self.use_wrong_files(wrong, foreign).await?,
            Kind::Restore(restore) => self.restore_old_backup(restore).await?,
            Kind::Clock { is_ahead } => self.step_clock(is_ahead).await?,
        }
        self.mend().await?;
        self.shelf.clear();
        // A later loss may include them at their new offsets.
        self.load.ledger().moved.clear();
        // Only a restart shows what the files have that running nodes call healthy.
        if let Kind::Files(wrong) = kind
            && wrong.is_live
        {
            // A bad sector that nothing has read is still unknown.
            if !matches!(wrong.content, Content::Unreadable | Content::Partial) {
                self.doomed = Doomed::default();
            }
            self.stop(&self.ids()).await;
            self.mend().await?;
        }
        self.doomed = Doomed::default();
        self.world.settle().await;
        self.check().await
    }

    async fn restore_old_backup(&mut self, restore: Restore) -> Checked {
        let partitions = self.member().unwrap().partitions();
        partitions
            .create_topic(LATE_TOPIC, TopicSpec::new(1))
            .await
            .unwrap();
        self.load
            .logs
            .partition(LATE_TOPIC, 0)
            .await
            .unwrap()
            .append("late")
            .await
            .unwrap();
        self.doomed.keys = Some(self.backup.written);
        for _ in 0..=u8::from(restore == Restore::Twice) {
            let mut nodes = self.ids();
            self.chance.shuffle(&mut nodes);
            nodes.truncate(if restore == Restore::Everywhere {
                nodes.len()
            } else {
                1
            });
            self.restore(&nodes)
                .await
                .map_err(|error| format!("no restore: {error}"))?;
            self.mend().await?;
        }
        // The nodes list such a topic at their next upkeep.
        sleep(Duration::from_secs(2)).await;
        self.mend().await?;
        let late = async { self.load.logs.partition(LATE_TOPIC, 0).await?.offsets().await };
        match late.await {
            Ok(Range { start: 0, end: 1 }) => {}
            other => {
                return Err(format!(
                    "hidden: of a topic that is newer than the backup, {other:?} is left"
                ));
            }
        }
        self.member()
            .unwrap()
            .partitions()
            .delete_topic(LATE_TOPIC)
            .await
            .unwrap();
        Ok(())
    }

    /// Steps the clock of one node, while it runs or is stopped, and sets it right again.
    async fn step_clock(&mut self, is_ahead: bool) -> Checked {
        let node = 1 + self.chance.below(self.ids().len() as u64);
        let step_ms = self.chance.pick(&CLOCK_STEPS).unwrap() * 3_600_000;
        for offset_ms in [if is_ahead { step_ms } else { -step_ms }, 0] {
            let stopped = [Vec::new(), vec![node], self.ids()];
            let stopped = self.chance.pick(&stopped).unwrap();
            self.stop(stopped).await;
            self.host(node).set_clock_offset_ms(offset_ms);
            self.boot().await;
            self.load.served().await?;
            sleep(Duration::from_secs(3)).await;
            self.check().await?;
        }
        Ok(())
    }
}
