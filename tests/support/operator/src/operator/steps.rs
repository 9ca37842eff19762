//! How the [`Operator`] takes each kind of action, as the manual describes it. An error says why that is not possible.

use std::{io, path::Path, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use rivven_cluster::{
    NodeId,
    advice::{Action, ActionKind},
    disk,
};
use tokio::time::{Instant, sleep};

use super::{Backup, Operator, wait_deadline};
use crate::{
    Caller, Loss, Site, Standing, Volume,
    ledger::Writes,
    program::{SMALL_MEMORY, TOPIC},
};

/// Topic that is created after a backup.
pub(crate) const LATE_TOPIC: &str = "late";

/// Setting of a topic that accepts the loss of records, as a list of `PARTITION:FIRST-LAST@EPOCH`.
const ACCEPTED_LOSS: &str = "x-accepted-loss";

/// Time within which the operator starts the nodes that join a restored or recovered one.
const JOIN_TIME: Duration = Duration::from_secs(5);

impl<S: Site> Operator<S> {
    pub(super) async fn take(&mut self, action: &Action) -> Result<()> {
        // A last resort is only for files that are lost for good.
        if action.is_last_resort && !self.shelf.is_empty() {
            for node in Vec::from_iter(self.shelf.keys().copied()) {
                self.put_back(node).await?;
            }
            return Ok(());
        }
        match action.kind {
            ActionKind::StopOtherCluster => self.stop_other_cluster().await,
            ActionKind::RestoreBackup => self.restore(&[1]).await,
            ActionKind::Recover => self.recover(action.node).await,
            ActionKind::AddMember | ActionKind::ReplaceMember | ActionKind::Rebalance => {
                let member = self.member()?;
                self.site.run(member, action).await.map(drop)
            }
            ActionKind::RemoveMember => bail!("its machine is not lost"),
            ActionKind::ElectLeaders | ActionKind::ChangeTopic => self.change_partitions(action).await,
            ActionKind::ReplayRecords => self.replay(action).await,
            _ => {
                self.take_on_node(action.kind, action.node.context("it names no node")?)
                    .await
            }
        }
    }

    /// Saves a backup from `node`, a stale one if there is no quorum.
    pub(crate) async fn save_backup(&mut self, node: NodeId) -> Result<()> {
        let mut writes = self.load.written();
        let mut saved = self.site.save_backup(node, false).await;
        if saved.is_err() {
            saved = self.site.save_backup(node, true).await;
            writes = self.saved_writes();
        }
        let (file, last) = saved?;
        self.backup = Some(Backup { file, last, writes });
        Ok(())
    }

    /// Writes that the newest backup is known to have.
    pub(crate) fn saved_writes(&self) -> Writes {
        self.backup
            .as_ref()
            .map(|backup| backup.writes.clone())
            .unwrap_or_default()
    }

    /// Restores the backup on each of `nodes`. The others join with empty data directories, and all keep their stores.
    pub(crate) async fn restore(&mut self, nodes: &[NodeId]) -> Result<()> {
        let backup = self.backup.clone().context("there is no backup")?;
        let first = *nodes.first().context("no node restores it")?;
        self.load.stop().await;
        self.site.new_authority().await?;
        self.give_up_keys(&backup.writes);
        self.let_others_join(nodes).await?;
        for &node in nodes {
            self.site.take(node, Volume::Data)?;
            self.site.restore(node, &backup.file).await?;
            // The founding of the first node is the oldest, so the others give way.
            sleep(Duration::from_millis(10)).await;
        }
        self.start_stopped().await?;
        let deadline = wait_deadline::<S>();
        self.founding = None;
        while self.founding.is_none() {
            ensure!(Instant::now() < deadline, "the restored node does not start");
            sleep(S::SCALE.reading_time).await;
            self.founding = self.running(first)?.and_then(|node| node.founding);
        }
        sleep(S::SCALE.reading_time).await;
        let client = self.site.connect(Caller::Modest, &[first]).await?;
        self.load.start(client);
        Ok(())
    }

    /// Stops a node, and gives it its files from the shelf. If they displace a store with newer records, that store
    /// goes to the shelf, because it may have the only copy of these records.
    pub(crate) async fn put_back(&mut self, node: NodeId) -> Result<()> {
        let files = self.shelf.remove(&node).context("its files are gone")?;
        self.site.stop(&[node], false).await?;
        for (volume, files) in &files {
            let displaced = self.site.take(node, *volume)?;
            self.site.put(node, *volume, files)?;
            if *volume == Volume::Store && self.wrote_to_new_store.remove(&node) {
                self.shelf.insert(node, [(Volume::Store, displaced)].into());
            }
        }
        Ok(())
    }

    /// Each action that stops the node leaves its start to the caller.
    async fn take_on_node(&mut self, kind: ActionKind, node: NodeId) -> Result<()> {
        let is_unwanted = self.unwanted()?.contains(&node);
        let has_on_shelf = |volume| {
            self.shelf
                .get(&node)
                .is_some_and(|files| files.contains_key(&volume))
        };
        match kind {
            ActionKind::Start => {
                ensure!(
                    matches!(self.site.standing(node)?, Standing::Ended(_)),
                    "it has not ended"
                );
                self.site.stop(&[node], false).await
            }
            ActionKind::Restart => self.site.stop(&[node], false).await,
            ActionKind::KeepRunning => bail!("there is nothing to do"),
            ActionKind::StopDuplicate => self
                .site
                .stop_clone()
                .then_some(())
                .context("there is no second process"),
            ActionKind::UseOwnDataDir if has_on_shelf(Volume::Data) => self.put_back(node).await,
            ActionKind::UseOwnStore if has_on_shelf(Volume::Store) => self.put_back(node).await,
            ActionKind::UseOwnDataDir | ActionKind::UseOwnStore => bail!("there are no other files"),
            ActionKind::ResetDataDir => {
                self.site.stop(&[node], false).await?;
                self.site.reset(node).await
            }
            ActionKind::EmptyStore | ActionKind::SaveBackup if is_unwanted => {
                bail!("it has the data directory of another cluster")
            }
            ActionKind::EmptyStore => {
                self.site.stop(&[node], false).await?;
                self.site.take(node, Volume::Store).map(drop)
            }
            ActionKind::SalvageStore => {
                self.site.stop(&[node], false).await?;
                let before = self.load.written();
                let losses = self.site.salvage(node).await?;
                self.give_up_records(&before, &losses);
                Ok(())
            }
            ActionKind::SaveBackup => self.save_backup(node).await,
            ActionKind::SetClock => self.site.set_clock(node, 0),
            ActionKind::FreeSpace => {
                ensure!(
                    self.can_free_space.remove(&node),
                    "its disk has nothing to remove"
                );
                self.site.make_room(node)
            }
            ActionKind::AddMemory => self.site.set_memory(node, 4 * SMALL_MEMORY).await,
            ActionKind::RaiseFileLimit => self.site.exhaust_descriptors(node, false),
            _ => bail!("the operator does not know this kind"),
        }
    }

    async fn stop_other_cluster(&mut self) -> Result<()> {
        let unwanted = self.unwanted()?;
        ensure!(!unwanted.is_empty(), "none of its nodes runs");
        self.site.stop(&unwanted, false).await?;
        for node in unwanted {
            if self.shelf.contains_key(&node) {
                self.put_back(node).await?;
            } else {
                self.site.take(node, Volume::Data)?;
            }
        }
        Ok(())
    }

    /// Recovers the cluster on `node` or on the node with the longest log, or restores the backup if that is newer.
    async fn recover(&mut self, node: Option<NodeId>) -> Result<()> {
        let candidates = node.map_or_else(|| self.site.nodes(), |node| vec![node]);
        self.site.stop(&candidates, false).await?;
        let mut longest = None;
        for node in candidates {
            let last = self.site.plan_recovery(node).await.ok();
            longest = longest.max(last.map(|last| (last, node)));
        }
        let (last, node) = longest.context("no log is readable")?;
        if self.backup.as_ref().is_some_and(|backup| last < backup.last) {
            return self.restore(&[node]).await;
        }
        self.founding = Some(self.site.recover(node).await?);
        self.let_others_join(&[node]).await?;
        self.give_up_keys(&Writes::new());
        Ok(())
    }

    /// Empties the data directories of the other nodes, which start within the next seconds.
    async fn let_others_join(&mut self, nodes: &[NodeId]) -> Result<()> {
        let mut others = self.site.nodes();
        others.retain(|other| !nodes.contains(other));
        self.site.stop(&others, false).await?;
        for other in others {
            self.site.take(other, Volume::Data)?;
            self.joins_at
                .insert(other, Instant::now() + self.random.up_to(JOIN_TIME));
        }
        Ok(())
    }

    async fn change_partitions(&mut self, action: &Action) -> Result<()> {
        let member = self.member()?;
        if action.kind == ActionKind::ElectLeaders {
            // The manual's restore and recovery let all nodes join first.
            let health = self.site.health(member).await?;
            ensure!(
                health.is_some_and(|health| self.has_all_voters(&health)),
                "not all nodes have joined"
            );
        }
        let before = self.load.written();
        let mut losses = self.site.run(member, action).await?;
        if let Some(list) = action.settings.get(ACCEPTED_LOSS) {
            for entry in list.split(',') {
                losses.push(accepted_loss(entry).with_context(|| format!("`{entry}` names no records"))?);
            }
        }
        self.give_up_records(&before, &losses);
        Ok(())
    }

    async fn replay(&mut self, action: &Action) -> Result<()> {
        let path = Path::new(action.path.as_deref().context("it names no path")?);
        let member = self.member()?;
        let new_topic = action.topic.is_none().then_some(LATE_TOPIC);
        if new_topic.is_some() && self.load.records()?.partition(LATE_TOPIC, 0).await.is_err() {
            self.site.create_topic(member, LATE_TOPIC, 1).await?;
        }
        self.site.replay(member, action, new_topic).await?;
        if action.topic.as_deref() == Some(TOPIC)
            && let Some(kept) = &self.doomed.records_except
        {
            let from = set_aside_records(path).context("its name has no offsets")?;
            self.load
                .with_ledger(|ledger| ledger.move_records(&(&ledger.written() - kept), &from));
        }
        Ok(remove(path)?)
    }

    /// Accepts the loss of the doomed keys and commits so far, except for those that are `kept`.
    fn give_up_keys(&self, kept: &Writes) {
        let Some(also_kept) = &self.doomed.keys_except else {
            return;
        };
        self.load.with_ledger(|ledger| {
            let doomed = &(&ledger.written() - kept) - also_kept;
            let keys = ledger.among(&doomed, |write| !write.is_record());
            ledger.given_up.extend(keys);
        });
    }

    /// Accepts the loss of those doomed records among the writes `before` a command that this has given up.
    fn give_up_records(&self, before: &Writes, losses: &[Loss]) {
        let Some(kept) = &self.doomed.records_except else {
            return;
        };
        self.load.with_ledger(|ledger| {
            let records = ledger.among(&(before - kept), |write| {
                losses.iter().any(|loss| write.is_in(loss))
            });
            ledger.given_up.extend(records);
        });
    }
}

/// Short form of an action for the transcript. It has no path, since those differ between equal runs.
pub(super) fn describe(action: &Action) -> String {
    let node = action.node.map(|node| format!(" on node {node}"));
    let last_resort = if action.is_last_resort {
        " as a last resort"
    } else {
        ""
    };
    format!("{:?}{}{last_resort}", action.kind, node.unwrap_or_default())
}

fn accepted_loss(entry: &str) -> Option<Loss> {
    let (partition, rest) = entry.split_once(':')?;
    let (first, last) = rest.split_once('@')?.0.split_once('-')?;
    Some(Loss {
        partition: partition.parse().ok()?,
        offsets: first.parse().ok()?..last.parse::<u64>().ok()? + 1,
    })
}

/// Former place of the records in a file with the name `TOPIC_ID-PARTITION-START-END-EPOCH`.
fn set_aside_records(path: &Path) -> Option<Loss> {
    let mut numbers = path.file_name()?.to_str()?.split('-').skip(1);
    Some(Loss {
        partition: numbers.next()?.parse().ok()?,
        offsets: numbers.next()?.parse().ok()?..numbers.next()?.parse().ok()?,
    })
}

fn remove(path: &Path) -> io::Result<()> {
    if disk::is_dir(path) {
        for name in disk::names(path)? {
            disk::remove(&path.join(name))?;
        }
        disk::remove_dir(path)?;
    } else {
        disk::remove(path)?;
    }
    disk::sync_dir(path.parent().unwrap_or(path))
}
