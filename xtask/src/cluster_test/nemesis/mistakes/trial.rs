//! One mistake on one cluster: load, the mistake, its repair, and the check of the rules.

mod files;

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};
use rivven_cluster::{ClusterConfig, NodeId};
use rivven_node::harness::until;
use rivven_types::internal::SplitMix64;
use tokio::time::sleep;

use super::{
    advice::Remedy,
    clients::{PARTITIONS, TOPIC},
    mistake::{Content, Mistake, Volume},
    operator::Operator,
    rules::History,
    site::{NODES, Site},
    volumes::Slot,
};
use crate::cluster_test::context::STEP_LIMIT;

/// Number of writes of each client between two steps of a trial, at least.
const TRAFFIC_FLOOR: usize = 3;
/// Time in which running nodes notice wrong files or clocks, and store how far their replicas were acknowledged.
const NOTICE: Duration = Duration::from_secs(6);
const HOUR_S: i64 = 3600;
/// Age of the certificates if clocks step, so that they are valid for the slowest clock.
const CERTIFICATE_AGE_S: i64 = 100 * HOUR_S;

pub(super) struct Trial {
    pub(super) site: Site,
    pub(super) operator: Operator,
    mistake: Mistake,
    /// Nodes in the order in which the mistake affects them.
    order: [NodeId; 3],
    random: SplitMix64,
}

impl Trial {
    /// Creates a trial whose choices depend only on `seed` and on the mistake, so that it can be repeated alone.
    pub(super) fn new(site: Site, mistake: Mistake, seed: u64) -> Self {
        let mut random = SplitMix64::new(seed, mistake.to_string().bytes().map(u64::from).sum());
        let mut order = NODES;
        order.sort_by_cached_key(|_| random.bits());
        let mut operator = Operator::default();
        [.., operator.witness] = order;
        Self {
            site,
            operator,
            mistake,
            order,
            random,
        }
    }

    /// Runs the trial, and describes the acknowledged data that was lost within the rules.
    pub(super) async fn run(&mut self) -> Result<String> {
        self.set_up().await.context("before the mistake")?;
        let [first, second, third] = self.order;
        match self.mistake {
            Mistake::Files(files) => self.wrong_files(files).await?,
            Mistake::Clone => self.start_clone(first).await?,
            Mistake::FoundedAgain => self.found_again().await?,
            Mistake::RestoreOnce => self.operator.restore(&mut self.site, &[first]).await?,
            Mistake::RestoreTwice => {
                self.operator.restore(&mut self.site, &[first]).await?;
                self.repair_and_check().await?;
                self.operator.restore(&mut self.site, &[second]).await?;
            }
            Mistake::RestoreEverywhere => {
                self.operator.restore(&mut self.site, &self.order).await?;
                self.operator.knowledge.unwanted.extend([second, third]);
            }
            Mistake::Clocks(hours) => self.step_clocks(hours).await?,
        }
        self.repair_and_check().await
    }

    /// Starts a cluster under load, with writes before and after its backup.
    async fn set_up(&mut self) -> Result<()> {
        let content = match self.mistake {
            Mistake::Files(files) => Some(files.content),
            _ => None,
        };
        for node in NODES {
            if content == Some(Content::Unreadable) {
                self.site.host(node)?.disk.format_with_checksums()?;
            } else if matches!(self.mistake, Mistake::Clocks(_)) {
                self.site.host(node)?.set_clock(0)?;
            }
        }
        if matches!(self.mistake, Mistake::Clocks(_)) {
            self.site.laptop.set_clock(-CERTIFICATE_AGE_S)?;
            self.site.new_authority().await?;
            self.site.laptop.set_clock(0)?;
        } else {
            self.site.new_authority().await?;
        }
        if matches!(content, Some(Content::OtherCluster | Content::OtherFounding)) {
            self.run_other_cluster().await?;
        }
        if content == Some(Content::OtherCluster) {
            self.site.new_authority().await?;
        }
        self.found().await?;
        if self.mistake != Mistake::FoundedAgain {
            self.site.forbid_founding()?;
        }
        self.operator.back_up(&self.site, 1).await?;
        self.site.clients.progress(TRAFFIC_FLOOR).await
    }

    async fn found(&mut self) -> Result<()> {
        let site = &mut self.site;
        site.start_stopped()?;
        Operator::default().repair(site).await?;
        let create =
            format!("rivven-node topic create {TOPIC} --partitions {PARTITIONS} --replication-factor 3");
        let settings = format!(
            "--set min-in-sync-replicas=2 --set x-retention-ms={}",
            HOUR_S * 1000
        );
        site.must(Some(1), &create).await?;
        site.must(Some(1), &format!("rivven-node topic change {TOPIC} {settings}"))
            .await?;
        site.start_clients().await?;
        site.clients.progress(TRAFFIC_FLOOR).await
    }

    /// Prepares the directories of another cluster with the same topic.
    async fn run_other_cluster(&mut self) -> Result<()> {
        self.found().await?;
        self.site.clients.progress(2 * TRAFFIC_FLOOR).await?;
        self.site.clients.stop().await;
        self.site.stop(&NODES, true).await?;
        for (node, volume) in each(&NODES, &Volume::BOTH) {
            self.site
                .volumes
                .shift(node, volume, Slot::InUse, Slot::Prepared)?;
        }
        let mut history = self.site.clients.history();
        *history = History {
            first: history.next,
            next: history.next,
            ..History::default()
        };
        Ok(())
    }

    async fn start_clone(&mut self, node: NodeId) -> Result<()> {
        let site = &mut self.site;
        let mut clone =
            site.harness
                .outsider(node, "clone", &site.authority().join(format!("node-{node}")))?;
        site.harness.node(node)?.pause()?;
        for volume in Volume::BOTH {
            site.volumes
                .copy(node, volume, &clone.spec().data_dir.with_file_name(volume.name()))?;
        }
        site.harness.node(node)?.resume()?;
        site.clients.progress(TRAFFIC_FLOOR).await?;
        site.note(&format!("a clone of node {node} starts"));
        let mut config = ClusterConfig::from_yaml_file(&site.harness.node(node)?.spec().config)?;
        config.data_dir = Some(clone.spec().data_dir.clone());
        fs::write(&clone.spec().config, config.to_yaml())?;
        clone.start()?;
        (site.clone, self.operator.knowledge.has_clone) = (Some(clone), true);
        sleep(NOTICE).await;
        Ok(())
    }

    async fn step_clocks(&mut self, hours: [i64; 2]) -> Result<()> {
        for (node, hours) in self.order.into_iter().zip(hours) {
            self.site.host(node)?.set_clock(hours * HOUR_S)?;
        }
        until("`status` names a wrong clock", STEP_LIMIT, || async {
            sleep(NOTICE).await;
            let health = self
                .site
                .status(self.operator.witness)
                .await
                .ok()
                .flatten()
                .ok_or("no answer")?;
            let is_named = health.findings.iter().any(|finding| finding.code == "clock-off");
            is_named.then_some(()).ok_or(health.summary)
        })
        .await?;
        self.site.clients.progress(TRAFFIC_FLOOR).await?;
        self.operator.repair(&mut self.site).await?;
        // Retention would remove the records with a wrong time now.
        sleep(NOTICE).await;
        Ok(())
    }

    async fn found_again(&mut self) -> Result<()> {
        self.site.stop(&NODES, self.random.happens(0.5)).await?;
        for node in NODES {
            self.site
                .volumes
                .shift(node, Volume::Data, Slot::InUse, Slot::Findable)?;
            self.operator.knowledge.findable.insert((node, Volume::Data));
            self.operator.knowledge.unwanted.insert(node);
        }
        self.site.start_stopped()?;
        self.site.harness.wait_leader(STEP_LIMIT).await?;
        sleep(NOTICE).await;
        let [first, ..] = self.order;
        self.operator
            .follow(&mut self.site, first, Remedy::PutBack(first))
            .await?;
        sleep(NOTICE).await;
        Ok(())
    }

    async fn repair_and_check(&mut self) -> Result<String> {
        self.operator.repair(&mut self.site).await?;
        self.check().await
    }

    /// Checks that the healthy cluster serves all clients, and keeps the rules.
    async fn check(&mut self) -> Result<String> {
        self.site.start_clients().await?;
        self.site.clients.progress(TRAFFIC_FLOOR).await?;
        let history = self.site.clients.history().clone();
        let mut contents = self.site.clients.read().await?;
        let topic = self.site.must(Some(1), "rivven-node topic list -o json").await?;
        let topic: String = topic.split_whitespace().collect();
        let safe = [r#""replication_factor":3"#, r#""min-in-sync-replicas":"2""#];
        contents.is_as_safe = safe.iter().all(|setting| topic.contains(setting));
        let lost = history.check(&contents)?;
        let lost = Vec::from_iter(lost.iter().map(|(kind, count)| format!("{kind}: {count}")));
        Ok(if lost.is_empty() {
            "none".to_owned()
        } else {
            format!("{}; accepted", lost.join(", "))
        })
    }
}

/// All pairs of a node and a volume.
fn each(nodes: &[NodeId], volumes: &[Volume]) -> Vec<(NodeId, Volume)> {
    nodes
        .iter()
        .flat_map(|node| volumes.iter().map(|volume| (*node, *volume)))
        .collect()
}
