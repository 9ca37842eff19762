//! Trials that give nodes wrong files.

use std::{collections::BTreeSet, fs};

use anyhow::{Context as _, Result};
use rivven_cluster::NodeId;
use tokio::time::sleep;

use super::{NOTICE, TRAFFIC_FLOOR, Trial, each};
use crate::cluster_test::{
    context::STEP_LIMIT,
    nemesis::mistakes::{
        mistake::{Content, Original, Volume, WrongFiles},
        rules::WriteId,
        site::{NODES, Site},
        volumes::Slot,
    },
};

impl Trial {
    pub(super) async fn wrong_files(&mut self, files: WrongFiles) -> Result<()> {
        let mut nodes: Vec<_> = self.order.into_iter().take(files.nodes).collect();
        self.prepare(files, &nodes).await.context("before the mistake")?;
        let replicated = self.replicated().await?;
        let is_crash = self.random.happens(0.5);
        if files.is_running {
            // Suspended, so that no node creates files in a directory while it is deleted.
            nodes
                .iter()
                .try_for_each(|node| self.site.harness.node(*node)?.pause())?;
        } else {
            self.site.stop(&nodes, is_crash).await?;
        }
        let choice = self.random.bits();
        for (node, volume) in each(&nodes, files.volumes) {
            self.spoil(files, node, volume, choice)?;
        }
        let mut stored = BTreeSet::new();
        for node in NODES {
            stored.extend(self.site.volumes.records(node, Slot::InUse)?);
            stored.extend(self.site.volumes.records(node, Slot::Findable)?);
        }
        if files.is_running {
            nodes
                .iter()
                .try_for_each(|node| self.site.harness.node(*node)?.resume())?;
            let pid = |site: &Site, node| site.harness.node(node).ok()?.pid();
            let before = NODES.map(|node| pid(&self.site, node));
            sleep(NOTICE).await;
            for node in &nodes {
                let records = self.site.volumes.records(*node, Slot::InUse)?;
                self.site.clients.history().check_store(&records)?;
            }
            self.operator.repair(&mut self.site).await?;
            // The nodes that the repair has left running still use the files that they had open.
            nodes.retain(|node| before.contains(&pid(&self.site, *node)));
            if !nodes.is_empty() {
                self.expose(files, &replicated, &stored);
                self.check().await?;
                self.site.stop(&nodes, is_crash).await?;
            }
        }
        self.expose(files, &replicated, &stored);
        self.site.start_stopped()?;
        if matches!(files.content, Content::PartlyDeleted | Content::Unreadable) {
            sleep(NOTICE).await;
        }
        if files.original == Original::Late {
            self.repair_and_check().await?;
            self.return_late(files.volumes).await?;
        }
        Ok(())
    }

    /// Prepares the wrong directories.
    async fn prepare(&mut self, files: WrongFiles, nodes: &[NodeId]) -> Result<()> {
        let site = &mut self.site;
        if files.content == Content::Older {
            site.stop(nodes, false).await?;
        }
        for (node, volume) in each(nodes, files.volumes) {
            let prepared = site.volumes.path(node, volume, Slot::Prepared)?;
            match files.content {
                Content::Empty => fs::create_dir(prepared)?,
                Content::Older => site.volumes.copy(node, volume, &prepared)?,
                Content::OtherNode => {
                    let other = node % 3 + 1;
                    site.harness.node(other)?.pause()?;
                    site.volumes.copy(other, volume, &prepared)?;
                    site.harness.node(other)?.resume()?;
                }
                Content::OtherCluster
                | Content::OtherFounding
                | Content::PartlyDeleted
                | Content::Unreadable => {}
            }
        }
        site.start_stopped()?;
        self.operator.repair(site).await?;
        if files.content == Content::Older {
            site.clients.progress(TRAFFIC_FLOOR).await?;
            // A store that is only seconds older looks like one after a crash (docs/operating/records.md).
            if files.volumes.contains(&Volume::Store) {
                sleep(NOTICE).await;
            }
        }
        Ok(())
    }

    /// Waits until all nodes have applied the writes that are acknowledged, and returns these.
    async fn replicated(&self) -> Result<BTreeSet<WriteId>> {
        let writes = self.site.clients.history().acknowledged.keys().copied().collect();
        let harness = &self.site.harness;
        let index = harness
            .status(harness.wait_leader(STEP_LIMIT).await?)
            .await?
            .commit_index;
        for node in NODES {
            harness.wait_applied(node, index, STEP_LIMIT).await?;
        }
        Ok(writes)
    }

    /// Makes the mistake in one directory. `choice` selects among its files.
    fn spoil(&mut self, files: WrongFiles, node: NodeId, volume: Volume, choice: u64) -> Result<()> {
        let site = &self.site;
        let knowledge = &mut self.operator.knowledge;
        if volume == Volume::Data {
            knowledge.lost.insert(node);
            knowledge
                .unwanted
                .extend((files.content == Content::OtherFounding).then_some(node));
        }
        if matches!(files.content, Content::PartlyDeleted | Content::Unreadable) {
            for file in site.volumes.files_to_damage(node, volume, choice)? {
                site.note(&format!("MISTAKE in {}", file.display()));
                match files.content == Content::Unreadable {
                    true => site.host(node)?.disk.make_unreadable(&file)?,
                    false => fs::remove_file(file)?,
                }
            }
            return Ok(());
        }
        site.note(&format!("MISTAKE in {} of node {node}", volume.name()));
        match files.original {
            Original::Gone => {}
            Original::Late => site.volumes.shift(node, volume, Slot::InUse, Slot::Mislaid)?,
            Original::Found => {
                site.volumes.shift(node, volume, Slot::InUse, Slot::Findable)?;
                knowledge.findable.insert((node, volume));
            }
        }
        site.volumes.shift(node, volume, Slot::Prepared, Slot::InUse)
    }

    /// Allows the loss of the writes of which no copy is left. Each has two, so a mistake on one node allows none.
    fn expose(&self, files: WrongFiles, replicated: &BTreeSet<WriteId>, stored: &BTreeSet<WriteId>) {
        let mut history = self.site.clients.history();
        for volume in files.volumes.iter().filter(|_| files.nodes > 1) {
            match volume {
                Volume::Store => history.expose(*volume, stored),
                Volume::Data if files.original == Original::Found => {}
                Volume::Data => history.expose(*volume, replicated),
            }
        }
    }

    /// Restarts one node with its original directories, whose records must then be kept.
    async fn return_late(&mut self, volumes: &[Volume]) -> Result<()> {
        let [node, ..] = self.order;
        let site = &mut self.site;
        site.stop(&[node], false).await?;
        site.note(&format!("the original files of node {node} return"));
        self.operator.knowledge.lost.clear();
        for id in site.volumes.records(node, Slot::Mislaid)? {
            site.clients.history().exposed.remove(&(Volume::Store, id));
        }
        for volume in volumes {
            site.volumes.shift(node, *volume, Slot::Mislaid, Slot::InUse)?;
        }
        site.start_stopped()?;
        sleep(NOTICE).await;
        Ok(())
    }
}
