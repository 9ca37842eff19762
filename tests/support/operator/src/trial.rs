//! [`Trial`]: load on one cluster, mistakes, their repair, and the check of the rules.

mod clocks;
mod exhaustion;
mod files;
mod restores;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use anyhow::{Context as _, Result};
use rivven_cluster::NodeId;
use tokio::time::sleep;

pub use self::exhaustion::Exhausted;
use crate::{
    Caller, Content, Mistake, Site, Volume,
    mistake::Kind,
    operator::{Doomed, Operator},
    program::TOPIC,
};

/// Number of writes of each writer before a mistake.
const TRAFFIC_FLOOR: usize = 3;

/// One cluster under load, with its operator.
pub struct Trial<S: Site> {
    operator: Operator<S>,
    /// Files of other clusters with the same topic.
    foreign: Vec<Foreign<S::Files>>,
    exhausted: Option<Exhausted>,
}

struct Foreign<F> {
    content: Content,
    node: NodeId,
    volume: Volume,
    files: F,
}

/// Result of a trial so far.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Number of acknowledged writes.
    pub acknowledged: usize,
    /// Codes of the errors and findings whose actions were taken.
    pub followed: BTreeSet<String>,
    /// Those actions, in their order.
    pub actions: Vec<rivven_cluster::advice::Action>,
    /// First line of `status` before the first action, or at the end if none was needed.
    pub headline: Option<String>,
    /// Numbers of the writes that were lost within the rules, by kind.
    pub accepted_losses: BTreeMap<&'static str, usize>,
    /// Figures of an exhaustion.
    pub exhausted: Option<Exhausted>,
}

impl<S: Site> fmt::Debug for Trial<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Trial").field(&self.outcome()).finish()
    }
}

impl<S: Site> Trial<S> {
    /// Creates a trial whose choices depend only on `seed`.
    pub fn new(site: S, seed: u64) -> Self {
        Self {
            operator: Operator::new(site, seed),
            foreign: Vec::new(),
            exhausted: None,
        }
    }

    /// Makes these mistakes one after the other. An error names the mistake and the broken rule.
    pub async fn run(&mut self, mistakes: &[Mistake]) -> Result<()> {
        Box::pin(self.set_up(mistakes))
            .await
            .context("before the first mistake")?;
        for mistake in mistakes {
            self.operator.site.note(&format!("mistake {mistake}"));
            self.operator.site.count(&mistake.to_string());
            Box::pin(self.round(*mistake)).await.context(*mistake)?;
        }
        Ok(())
    }

    /// Machines of the trial.
    pub const fn site(&self) -> &S {
        &self.operator.site
    }

    /// Result so far.
    pub fn outcome(&self) -> Outcome {
        let report = self.operator.report.clone();
        Outcome {
            acknowledged: self.operator.load.written().len(),
            followed: report.followed,
            actions: report.actions,
            headline: report.headline,
            accepted_losses: report.accepted_losses,
            exhausted: self.exhausted.clone(),
        }
    }

    async fn set_up(&mut self, mistakes: &[Mistake]) -> Result<()> {
        // The other founding comes last, since it has the certificates of the real cluster.
        for content in [Content::OtherCluster, Content::OtherFounding] {
            if mistakes.iter().any(|mistake| mistake.content() == Some(content)) {
                self.run_other_cluster(content).await?;
            }
        }
        self.begin_load().await
    }

    async fn begin_load(&mut self) -> Result<()> {
        let operator = &mut self.operator;
        operator.await_founding().await?;
        operator.site.create_topic(1, TOPIC, S::SCALE.partitions).await?;
        let nodes = operator.site.nodes();
        let client = operator.site.connect(Caller::Modest, &nodes).await?;
        operator.load.start(client);
        operator.load.served(TRAFFIC_FLOOR).await
    }

    /// Keeps the files of the present cluster, and founds another.
    async fn run_other_cluster(&mut self, content: Content) -> Result<()> {
        self.begin_load().await?;
        // It may have more data than the real one, or less.
        self.wait_between(0, 3_000).await;
        let operator = &mut self.operator;
        operator.load.stop().await;
        let nodes = operator.site.nodes();
        operator.site.stop(&nodes, true).await?;
        for node in nodes {
            for volume in Volume::BOTH {
                let files = operator.site.copy(node, volume)?;
                self.foreign.push(Foreign {
                    content,
                    node,
                    volume,
                    files,
                });
            }
        }
        if content == Content::OtherCluster {
            operator.site.new_authority().await?;
        }
        operator.site.found_again().await?;
        operator
            .load
            .with_ledger(|ledger| *ledger = ledger.of_next_cluster());
        Ok(())
    }

    async fn round(&mut self, Mistake(kind): Mistake) -> Result<()> {
        self.operator.save_backup(1).await.context("no backup")?;
        self.operator.load.served(1).await?;
        self.wait_between(0, 1_000).await;
        match kind {
            Kind::Files(wrong) => Box::pin(self.use_wrong_files(wrong)).await?,
            Kind::Clone => self.start_clone().await?,
            Kind::FoundedAgain => Box::pin(self.found_again()).await?,
            Kind::Restore(restore) => Box::pin(self.restore_old_backup(restore)).await?,
            Kind::Clocks(hours) => Box::pin(self.step_clocks(hours)).await?,
            Kind::Exhaustion(exhaustion) => Box::pin(self.exhaust(exhaustion)).await?,
        }
        let operator = &mut self.operator;
        operator.mend().await?;
        operator.shelf.clear();
        operator.wrote_to_new_store.clear();
        // A later loss may include them at their new offsets.
        operator.load.with_ledger(|ledger| ledger.moved.clear());
        // Only a restart shows what is in the files of running nodes that call themselves healthy.
        if let Kind::Files(wrong) = kind
            && wrong.is_running
        {
            // A bad sector that nothing has read is still unknown.
            if !wrong.content.is_damage() {
                operator.doomed = Doomed::default();
            }
            operator.stop_somehow(&operator.site.nodes()).await?;
            operator.mend().await?;
        }
        operator.doomed = Doomed::default();
        operator.site.settle().await;
        operator.check().await
    }

    async fn start_clone(&mut self) -> Result<()> {
        let node = self.operator.shuffled_nodes().pop().context("no nodes")?;
        self.operator.site.start_clone(node).await?;
        sleep(S::SCALE.notice_time).await;
        Ok(())
    }

    /// Waits for a random time in this range of milliseconds.
    async fn wait_between(&mut self, least: u64, most: u64) {
        let millis = least + self.operator.random.below(most - least);
        sleep(Duration::from_millis(millis)).await;
    }
}
