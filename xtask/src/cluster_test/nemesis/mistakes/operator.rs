//! Operator who asks every node for its `status`, reads the errors of stopped nodes, and does what they say.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use rivven_cluster::{ClusterHealth, HealthState, NodeId};
use tokio::time::{Instant, sleep};

use super::{
    advice::{Knowledge, Remedy, has_open_last_copy, have_all_joined},
    mistake::Volume,
    rules::{Breach, Rule, WriteId},
    site::{NODES, Site},
    volumes::Slot,
};

/// Time within which a remedy must lead to HEALTHY or to the next one.
const STEP_LIMIT: Duration = Duration::from_secs(60);
/// Number of remedies for one repair.
const MAX_REMEDIES: usize = 14;
/// Pause between two looks at the cluster.
const PAUSE: Duration = Duration::from_secs(1);

/// Backup, with the authority that has signed it.
#[derive(Clone)]
struct Backup {
    file: PathBuf,
    authority: PathBuf,
    /// Writes that were acknowledged before it.
    writes: BTreeSet<WriteId>,
}

/// Remedy, and where it was read.
struct Advice {
    remedy: Remedy,
    asked: NodeId,
    code: String,
    message: String,
}

#[derive(Default)]
pub(super) struct Operator {
    pub(super) knowledge: Knowledge,
    /// Newest backup.
    backup: Option<Backup>,
    /// Codes of the errors and findings whose remedies were followed.
    pub(super) refusals: BTreeSet<String>,
    /// Node that the mistake affects least, which is asked for the headline.
    pub(super) witness: NodeId,
    /// First line of `status` before the first remedy, or at the end if none was needed.
    pub(super) headline: Option<String>,
    pub(super) remedies: usize,
    /// Nodes on which `store check` has run.
    checked: BTreeSet<NodeId>,
}

impl Operator {
    /// Follows advice until every node says HEALTHY.
    pub(super) async fn repair(&mut self, site: &mut Site) -> Result<()> {
        let mut since = BTreeMap::new();
        let mut deadline = Instant::now() + STEP_LIMIT;
        let most = self.remedies + MAX_REMEDIES;
        let mut shown = BTreeSet::new();
        loop {
            let (answers, advice) = self.look(site).await?;
            for health in &answers {
                if shown.insert(health.summary.clone()) {
                    site.note(&format!("node {} says {}", health.asked, health.summary));
                }
            }
            if self.remedies == 0 {
                let best = answers.iter().max_by_key(|health| health.asked == self.witness);
                self.headline = best.map(|health| health.summary.clone());
            }
            let is_healthy =
                |health: &&ClusterHealth| health.state == HealthState::Healthy && have_all_joined(health);
            if answers.iter().filter(is_healthy).count() == NODES.len() {
                return Ok(());
            }
            let now = Instant::now();
            if now > deadline || self.remedies == most {
                for node in site.harness.running() {
                    site.shell(Some(node), "rivven-node status").await?;
                }
                return Err(Breach(
                    Rule::AdviceDoesNoHarm,
                    "the advice does not lead to HEALTHY".into(),
                )
                .into());
            }
            since.retain(|remedy, _| advice.iter().any(|advice| advice.remedy == *remedy));
            let is_due =
                |of: &Advice| now - *since.entry(of.remedy.clone()).or_insert(now) >= of.remedy.patience();
            if let Some(due) = advice
                .into_iter()
                .filter(is_due)
                .min_by_key(|due| due.remedy.patience())
            {
                site.note(&format!(
                    "node {}, {}: {} => {:?}",
                    due.asked, due.code, due.message, due.remedy
                ));
                since.retain(|remedy, _| *remedy != due.remedy && remedy.patience() <= due.remedy.patience());
                self.refusals.insert(due.code);
                self.remedies += 1;
                shown.clear();
                self.follow(site, due.asked, due.remedy).await?;
                deadline = Instant::now() + STEP_LIMIT;
            }
            sleep(PAUSE).await;
        }
    }

    /// Saves a backup from `node`, a stale one if there is no quorum.
    pub(super) async fn back_up(&mut self, site: &Site, node: NodeId) -> Result<()> {
        let mut writes = site.clients.history().acknowledged.keys().copied().collect();
        let file = site.harness.dir().join(format!("{}.backup", self.remedies));
        let save = format!("rivven-node snapshot save {}", file.display());
        if !site.shell(Some(node), &save).await?.is_success {
            site.must(Some(node), &format!("{save} --stale")).await?;
            writes = self
                .backup
                .take()
                .map(|earlier| earlier.writes)
                .unwrap_or_default();
        }
        self.backup = Some(Backup {
            file,
            authority: site.authority(),
            writes,
        });
        Ok(())
    }

    /// Restores the newest backup on `nodes`, and starts the others with empty data directories. Stores stay.
    pub(super) async fn restore(&mut self, site: &mut Site, nodes: &[NodeId]) -> Result<()> {
        let Backup {
            file,
            authority,
            writes,
        } = self.backup.clone().context("there is no backup")?;
        site.stop(&NODES, true).await?;
        site.clients.stop().await;
        site.clients.history().expose(Volume::Data, &writes);
        site.new_authority().await?;
        self.give_up(site, &NODES)?;
        for node in nodes {
            let file = file.display();
            let authority = authority.display();
            let config = site.harness.node(*node)?.spec().config.display();
            site.must(
                None,
                &format!("rivven-node snapshot restore {file} --ca {authority} --config {config}"),
            )
            .await?;
        }
        site.start_stopped()
    }

    /// Answers of the running nodes, and all advice.
    async fn look(&self, site: &mut Site) -> Result<(Vec<ClusterHealth>, Vec<Advice>)> {
        let mut advice = Vec::new();
        for asked in NODES {
            if let Some((code, message)) = site.error_of(asked)? {
                let remedy = self.knowledge.read_error(asked, &message);
                advice.push(Advice {
                    remedy,
                    asked,
                    code,
                    message,
                });
            }
        }
        let answers = try_join_all(site.harness.running().into_iter().map(|node| site.status(node))).await?;
        let answers: Vec<_> = answers.into_iter().flatten().collect();
        let waits = answers.iter().any(has_open_last_copy);
        for health in &answers {
            // `status` prints the advice of an effect only if that is an outage.
            let effects = health.findings.iter().flat_map(|finding| &finding.effects);
            let outages = effects.filter(|effect| effect.state == HealthState::Unhealthy);
            advice.extend(health.findings.iter().chain(outages).filter_map(|finding| {
                Some(Advice {
                    remedy: self.knowledge.read_finding(health, finding)?,
                    asked: health.asked,
                    code: finding.code.clone(),
                    message: finding.message.clone(),
                })
            }));
        }
        advice.retain(|advice| !(waits && advice.code == "files-missing"));
        Ok((answers, advice))
    }

    /// Follows a remedy. If a command fails, its finding stays, and it is tried again.
    pub(super) async fn follow(&mut self, site: &mut Site, asked: NodeId, remedy: Remedy) -> Result<()> {
        match remedy {
            Remedy::PutBack(node) => {
                site.stop(&[node], false).await?;
                self.put_back(site, node)?;
            }
            Remedy::Empty(node, volume) => {
                site.stop(&[node], false).await?;
                site.volumes.delete(node, volume, Slot::InUse)?;
                self.knowledge.unwanted.remove(&node);
            }
            Remedy::EndUnwanted => {
                let nodes = Vec::from_iter(std::mem::take(&mut self.knowledge.unwanted));
                site.stop(&nodes, false).await?;
                for node in nodes {
                    match self.knowledge.findable.contains(&(node, Volume::Data)) {
                        true => self.put_back(site, node)?,
                        false => site.volumes.delete(node, Volume::Data, Slot::InUse)?,
                    }
                }
            }
            Remedy::Restart(node) => site.stop(&[node], false).await?,
            Remedy::StopClone => (site.clone, self.knowledge.has_clone) = (None, false),
            Remedy::SetClocks => {
                for node in NODES {
                    site.host(node)?.set_clock(0)?;
                }
            }
            Remedy::Rescue { node, is_alone } => {
                self.back_up(site, node).await?;
                match is_alone {
                    true => site.stop(&[node], false).await?,
                    false => self.restore(site, &[node]).await?,
                }
            }
            Remedy::Run(line) => self.run(site, asked, &line).await?,
            Remedy::RunStopped(node, line) => {
                site.stop(&[node], false).await?;
                site.must(None, &line).await?;
            }
            Remedy::Replay(line) => {
                let output = site.shell(Some(asked), &line).await?;
                if let Some((_, file)) = output.text.split_once("now remove ") {
                    fs::remove_file(file.trim())?;
                }
            }
            Remedy::AcceptLoss(nodes, line) => {
                if !self.salvage(site, &nodes).await? {
                    accept_loss(site, asked, &line).await?;
                }
            }
            Remedy::Recover(node, plan) => self.recover(site, node, &plan).await?,
            Remedy::Restore => self.restore(site, &[asked]).await?,
        }
        site.start_stopped()
    }

    fn put_back(&mut self, site: &Site, node: NodeId) -> Result<()> {
        for volume in Volume::BOTH {
            if self.knowledge.findable.remove(&(node, volume)) {
                site.volumes.shift(node, volume, Slot::Findable, Slot::InUse)?;
            }
        }
        self.knowledge.unwanted.remove(&node);
        self.knowledge.lost.remove(&node);
        Ok(())
    }

    /// Runs a command, and follows the advice of its error.
    async fn run(&mut self, site: &mut Site, asked: NodeId, line: &str) -> Result<()> {
        let said = site.shell(Some(asked), line).await?.text;
        if said.contains("on another member") {
            site.shell(Some(asked % 3 + 1), line).await?;
        } else if said.contains("no replica of any partition has data") {
            self.refusals.insert("no-replica-to-elect".into());
            site.must(Some(asked), &format!("{line} --accept-loss")).await?;
            site.clients.history().accept_loss(Volume::Store);
        }
        Ok(())
    }

    /// Checks the stores that were not checked yet, and salvages their replicas that cannot be opened. Returns
    /// `false` if there was nothing to check.
    async fn salvage(&mut self, site: &mut Site, nodes: &[NodeId]) -> Result<bool> {
        let unchecked: Vec<_> = nodes
            .iter()
            .copied()
            .filter(|node| self.checked.insert(*node))
            .collect();
        site.stop(&unchecked, false).await?;
        for node in &unchecked {
            let dir = site.volumes.path(*node, Volume::Store, Slot::InUse)?;
            let check = site
                .shell(None, &format!("rivven-node store check {}", dir.display()))
                .await?;
            for (replica, _) in check
                .text
                .lines()
                .filter_map(|line| line.split_once("  cannot be opened"))
            {
                site.must(
                    None,
                    &format!("rivven-node store salvage {} {replica}", dir.display()),
                )
                .await?;
                site.clients.history().accept_loss(Volume::Store);
            }
        }
        Ok(!unchecked.is_empty())
    }

    async fn recover(&mut self, site: &mut Site, node: NodeId, plan: &str) -> Result<()> {
        site.stop(&NODES, false).await?;
        let shown = site.must(None, plan).await?;
        if shown.contains("or a newer backup") && self.knowledge.lost.len() == NODES.len() {
            return self.restore(site, &[node]).await;
        }
        site.must(None, &plan.replace("--plan", "--yes-data-may-be-lost"))
            .await?;
        self.give_up(
            site,
            &Vec::from_iter(NODES.into_iter().filter(|other| *other != node)),
        )
    }

    /// Deletes the data directories that a restore or recovery shuts out.
    fn give_up(&mut self, site: &Site, nodes: &[NodeId]) -> Result<()> {
        site.clients.history().accept_loss(Volume::Data);
        self.knowledge.lost.clear();
        self.knowledge.unwanted.clear();
        nodes
            .iter()
            .try_for_each(|node| site.volumes.delete(*node, Volume::Data, Slot::InUse))
    }
}

/// Runs a command that accepts a loss of records, and follows the advice of its error.
async fn accept_loss(site: &mut Site, asked: NodeId, line: &str) -> Result<()> {
    let output = site.shell(Some(asked), line).await?;
    if output.is_success {
        site.clients.history().accept_loss(Volume::Store);
    }
    let is_named = |node: &NodeId| output.text.contains(&format!("restart node {node}"));
    match NODES.into_iter().find(is_named) {
        Some(node) => site.stop(&[node], false).await,
        None => Ok(()),
    }
}
