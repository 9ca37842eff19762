//! Mistakes with files: how an operator makes them, and what becomes of the right ones.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use rivven_cluster::{NodeId, offline};
use tokio::time::sleep;

use super::Trial;
use crate::{
    Content, Site, Volume,
    ledger::Writes,
    load::writes_in_files,
    mistake::{Nodes, Original, WrongFiles},
    operator::{Doomed, Files},
};

/// Least age of the old copies of all nodes. A store that lacks less than 5 s of appends looks like one after a crash.
const OLD_AFTER: Duration = Duration::from_secs(5);

/// Files of each node that a mistake concerns.
type Copies<S> = BTreeMap<NodeId, Files<S>>;

impl<S: Site> Trial<S> {
    pub(super) async fn use_wrong_files(&mut self, wrong: WrongFiles) -> Result<()> {
        let mut victims = self.operator.shuffled_nodes();
        let others = victims.split_off(wrong.nodes.among(victims.len()));
        self.operator
            .site
            .note(&format!("the mistake concerns nodes {victims:?}"));
        let is_gone = matches!(wrong.original, Original::Gone | Original::Late);

        let replicated = self.operator.replicated().await?;
        let copies = self.copy_sources(wrong, &victims)?;
        self.age(wrong, &victims).await?;
        if !wrong.is_running {
            let mut stopped = victims.clone();
            stopped.extend(others.into_iter().filter(|_| self.operator.random.happens(0.5)));
            self.operator.stop_somehow(&stopped).await?;
        }
        self.suspend(&victims, true)?;
        let mut originals = self.spoil(wrong, &victims, &copies)?;
        if is_gone {
            self.operator.doomed = self.doomed(wrong, replicated)?;
        }
        if wrong.original == Original::Gone {
            originals.clear();
        }
        self.suspend(&victims, false)?;
        self.operator.start_stopped().await?;
        self.let_nodes_notice(wrong, &victims).await?;
        match wrong.original {
            Original::Gone => {}
            Original::Found => {
                self.operator.shelf = originals;
                // A running node continues in an empty or older store. It does not touch the store of another node.
                if wrong.is_running && matches!(wrong.content, Content::Empty | Content::Older) {
                    self.operator.wrote_to_new_store = victims.into_iter().collect();
                }
            }
            Original::Late => self.find_later(originals).await?,
            Original::Reverted => self.revert(wrong, originals).await?,
        }
        Ok(())
    }

    pub(super) async fn found_again(&mut self) -> Result<()> {
        let operator = &mut self.operator;
        let nodes = operator.shuffled_nodes();
        operator.stop_somehow(&nodes).await?;
        for &node in &nodes {
            let files = operator.site.take(node, Volume::Data)?;
            operator.shelf.insert(node, [(Volume::Data, files)].into());
        }
        operator.start_stopped().await?;
        offline::order_founding(&operator.site.dir(1, Volume::Data)?)?;
        operator.await_other_founding().await?;
        sleep(S::SCALE.notice_time).await;
        operator.put_back(*nodes.first().context("no nodes")?).await?;
        operator.start_stopped().await?;
        sleep(S::SCALE.notice_time).await;
        Ok(())
    }

    /// Copies the files of running nodes that the victims will get.
    fn copy_sources(&mut self, wrong: WrongFiles, victims: &[NodeId]) -> Result<Copies<S>> {
        let site = &mut self.operator.site;
        let mut copies = BTreeMap::new();
        for &victim in victims {
            let source = match wrong.content {
                Content::Older | Content::Cloned => victim,
                Content::OtherNode => victim % site.nodes().len() as u64 + 1,
                Content::Empty
                | Content::OtherCluster
                | Content::OtherFounding
                | Content::PartlyDeleted
                | Content::Unreadable => continue,
            };
            site.suspend(source, true)?;
            let copy = |volume: &Volume| Ok((*volume, site.copy(source, *volume)?));
            copies.insert(victim, wrong.volumes.iter().map(copy).collect::<Result<_>>()?);
            site.suspend(source, false)?;
        }
        Ok(copies)
    }

    /// Lets the copies grow old, in every second case by a restart too.
    async fn age(&mut self, wrong: WrongFiles, victims: &[NodeId]) -> Result<()> {
        let is_older = wrong.content == Content::Older;
        if is_older && self.operator.random.happens(0.5) {
            self.operator.stop_somehow(victims).await?;
            self.operator.mend().await?;
        }
        self.operator.load.served(1).await?;
        if is_older && wrong.nodes == Nodes::All {
            sleep(OLD_AFTER + S::SCALE.reading_time).await;
        }
        Ok(())
    }

    /// Changes the files of the victims. Returns those that it has moved away.
    fn spoil(&mut self, wrong: WrongFiles, victims: &[NodeId], copies: &Copies<S>) -> Result<Copies<S>> {
        let site = &mut self.operator.site;
        let mut originals = Copies::<S>::new();
        for &node in victims {
            for &volume in wrong.volumes {
                if wrong.content.is_damage() {
                    site.damage(node, volume, wrong.content)?;
                    continue;
                }
                let mut foreign = self.foreign.iter();
                let foreign =
                    foreign.find(|of| (of.content, of.node, of.volume) == (wrong.content, node, volume));
                let copy = copies.get(&node).and_then(|files| files.get(&volume));
                let replacement = copy.or(foreign.map(|of| &of.files));
                if let Some(files) = replacement {
                    ensure!(
                        !site.has(node, volume, files)?,
                        "the mistake changes no file of node {node}"
                    );
                }
                originals
                    .entry(node)
                    .or_default()
                    .insert(volume, site.take(node, volume)?);
                if let Some(files) = replacement {
                    site.put(node, volume, files)?;
                }
            }
        }
        Ok(originals)
    }

    /// Writes that must survive if the right files are gone. Every node had the `replicated` ones before it was copied.
    fn doomed(&self, wrong: WrongFiles, replicated: Writes) -> Result<Doomed> {
        let in_all_copies = match wrong.content {
            Content::Older => replicated.clone(),
            _ => Writes::new(),
        };
        let mut doomed = Doomed::default();
        if wrong.volumes.contains(&Volume::Data) {
            doomed.keys_except = match wrong.nodes {
                Nodes::One => None,
                Nodes::Most => Some(replicated),
                Nodes::All => Some(in_all_copies.clone()),
            };
        }
        if wrong.volumes.contains(&Volume::Store) && wrong.nodes == Nodes::All {
            let mut kept = in_all_copies;
            let is_salvaged_whole = wrong.content.is_damage() && S::SCALE.damages_oldest_records;
            if wrong.content == Content::Older || is_salvaged_whole {
                for node in self.operator.site.nodes() {
                    kept.extend(self.stored_records(node)?);
                }
            }
            doomed.records_except = Some(kept);
        }
        Ok(doomed)
    }

    /// Waits, and checks the rules that hold while the mistake is in place.
    async fn let_nodes_notice(&mut self, wrong: WrongFiles, victims: &[NodeId]) -> Result<()> {
        if !wrong.is_running {
            self.wait_between(500, 3_000).await;
            return self.operator.check().await;
        }
        sleep(S::SCALE.notice_time).await;
        for &node in victims {
            let records = self.stored_records(node)?;
            if let Some(violation) = self
                .operator
                .load
                .with_ledger(|ledger| ledger.judge_store(&records))
            {
                bail!(violation);
            }
        }
        self.operator.check().await?;
        if self.operator.random.happens(0.3) {
            self.operator.stop_somehow(victims).await?;
        }
        Ok(())
    }

    /// Gives the nodes their files back, at once or in turn. A clone and its original change places again.
    async fn revert(&mut self, wrong: WrongFiles, mut aside: Copies<S>) -> Result<()> {
        let mut nodes = self.operator.shuffled_nodes();
        nodes.retain(|node| aside.contains_key(node));
        let at_once = if self.operator.random.happens(0.5) {
            nodes.len()
        } else {
            1
        };
        let turns = if wrong.content == Content::Cloned { 3 } else { 1 };
        for _ in 0..turns {
            for group in nodes.chunks(at_once) {
                self.exchange(group, &mut aside).await?;
                self.operator.start_stopped().await?;
                self.wait_between(500, 2_500).await;
            }
        }
        // A wrong copy that was accepted has caught up, and is now the newest.
        if matches!(wrong.content, Content::Older | Content::Cloned) {
            self.operator.shelf = aside;
        }
        Ok(())
    }

    /// Repairs the cluster without the `originals`, and then restarts one node with them. Their records must be kept.
    async fn find_later(&mut self, mut originals: Copies<S>) -> Result<()> {
        let earlier = self.operator.load.with_ledger(|ledger| ledger.given_up.clone());
        self.operator.mend().await?;
        self.operator.doomed = Doomed::default();
        let mut nodes = self.operator.shuffled_nodes().into_iter();
        let node = nodes
            .find(|node| originals.contains_key(node))
            .context("no files were moved")?;
        self.exchange(&[node], &mut originals).await?;
        let returned = &self.stored_records(node)? - &earlier;
        self.operator
            .load
            .with_ledger(|ledger| ledger.moved = &ledger.given_up & &returned);
        self.operator.start_stopped().await?;
        sleep(S::SCALE.notice_time).await;
        Ok(())
    }

    /// Stops the nodes, and swaps their files with those that are `aside`.
    async fn exchange(&mut self, nodes: &[NodeId], aside: &mut Copies<S>) -> Result<()> {
        self.operator.stop_somehow(nodes).await?;
        let site = &mut self.operator.site;
        site.note(&format!("nodes {nodes:?} get their other files"));
        for (node, files) in aside.iter_mut().filter(|(node, _)| nodes.contains(node)) {
            for (volume, files) in files {
                let former = site.take(*node, *volume)?;
                site.put(*node, *volume, files)?;
                *files = former;
            }
        }
        Ok(())
    }

    fn suspend(&mut self, nodes: &[NodeId], is_suspended: bool) -> Result<()> {
        nodes
            .iter()
            .try_for_each(|node| self.operator.site.suspend(*node, is_suspended))
    }

    fn stored_records(&self, node: NodeId) -> Result<Writes> {
        Ok(writes_in_files(&self.operator.site.dir(node, Volume::Store)?))
    }
}
