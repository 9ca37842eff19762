//! Commands that carry out a [`Step`], as `rivven-node` and the manual do.

use std::{error::Error, path::Path, time::Duration};

use rivven_cluster::{MemberChange, MemberOptions, NodeId, TopicChange, TopicSpec, disk, offline};
use rivven_log::SetAside;
use rivven_sim::{Image, Volume};
use tokio::time::{Instant, sleep};

use super::{
    advice::Step,
    ledger::Item,
    load::TOPIC,
    site::{Backup, Site},
};

/// Topic that is created after a backup.
pub(super) const LATE_TOPIC: &str = "late";

/// Time limit of a command.
const TIMEOUT: Duration = Duration::from_secs(3);

const NO_MEMBER: &str = "no member is ready";

/// An error says why a step is not possible.
type Done = Result<(), Box<dyn Error + Send + Sync>>;

impl Site {
    pub(super) async fn take(&mut self, step: &Step) -> Done {
        match step {
            Step::Restart(node) | Step::GiveUpOpenFiles(node) => self.host(*node).stop().await,
            Step::BringBack => self.bring_back().await?,
            Step::EmptyData(node) => self.empty(*node, Volume::DataDir).await,
            Step::EmptyStore(node) => self.empty(*node, Volume::Program).await,
            Step::EmptyUnwanted => {
                let unwanted = Some(self.unwanted()).filter(|nodes| !nodes.is_empty());
                for node in unwanted.ok_or("none runs")? {
                    self.empty(node, Volume::DataDir).await;
                }
            }
            Step::Remove(_, path) => remove(Path::new(path))?,
            Step::Replace(node) | Step::ForceReplace(node) => {
                let options = MemberOptions {
                    wait: TIMEOUT,
                    force: step.is_last_resort().then(|| "advised".to_owned()),
                };
                let member = self.member().ok_or(NO_MEMBER)?;
                member
                    .change_membership(MemberChange::Replace { node: *node }, options)
                    .await?;
            }
            Step::SetClock(node) => self.host(*node).set_clock_offset_ms(0),
            Step::SaveBackup(node) if self.unwanted().contains(node) => {
                return Err("it has other data".into());
            }
            Step::SaveBackup(node) => self.save_backup(*node).await?,
            Step::Replay(_, path) => self.replay(Path::new(path)).await?,
            Step::Salvage(node) => self.salvage(*node).await?,
            Step::Elect { accepts_loss } => self.elect(*accepts_loss).await?,
            Step::Set(setting) => self.set(setting).await?,
            Step::SetReplicas(count) => {
                self.change_topic(TopicChange {
                    replication_factor: Some(*count),
                    ..TopicChange::default()
                })
                .await?;
            }
            Step::Recover(node) => self.recover(*node).await?,
            Step::RecoverLongest => self.recover_longest().await?,
            Step::Restore => self.restore(&[1]).await?,
        }
        Ok(())
    }

    pub(super) async fn save_backup(&mut self, node: NodeId) -> Done {
        let node = self.node(node).ok_or("it does not run")?;
        let written = self.load.written();
        let (mut backup, written) = match node.backup(TIMEOUT).await {
            Ok(backup) => (backup, written),
            Err(_) => (node.backup_stale(TIMEOUT).await?, self.backup.written),
        };
        let mut bytes = Vec::new();
        while let Some(chunk) = backup.next().await? {
            bytes.extend_from_slice(&chunk);
        }
        self.backup = Backup {
            bytes,
            written,
            last: (backup.last_term(), backup.last_index()),
        };
        Ok(())
    }

    /// Restores the backup on each of `nodes`. The others join with empty data directories, and all keep their stores.
    pub(super) async fn restore(&mut self, nodes: &[NodeId]) -> Done {
        self.end_load().await;
        self.world.new_authority().await;
        self.give_up_keys(self.backup.written);
        self.set_never_founds(true);
        self.let_others_join(nodes).await;
        for node in nodes {
            self.empty(*node, Volume::DataDir).await;
            let host = self.host(*node);
            let bytes = self.backup.bytes.clone();
            let mut config = host.config();
            let restored = host.offline(Volume::DataDir, |dir| async move {
                let file = dir.with_extension("backup");
                std::fs::write(&file, bytes).unwrap();
                config.data_dir = Some(dir);
                offline::restore(config, &file).await
            });
            restored.await?;
            sleep(Duration::from_millis(10)).await;
        }
        self.boot().await;
        self.founding = nodes
            .first()
            .and_then(|node| self.node(*node)?.status().founding_id);
        sleep(Duration::from_secs(2)).await;
        self.load = self.load.reconnected().await;
        self.writers = self.load.start();
        Ok(())
    }

    async fn recover_longest(&mut self) -> Done {
        let mut longest = None;
        for node in self.ids() {
            let host = self.host(node);
            let plan = host
                .offline(Volume::DataDir, |dir| async move { offline::plan_recovery(&dir) })
                .await;
            longest = longest.max(plan.ok().map(|plan| (plan.last.term, plan.last.index, node)));
        }
        self.recover(longest.ok_or("no log is readable")?.2).await
    }

    /// Recovers `node`, or restores the backup if that is newer.
    async fn recover(&mut self, node: NodeId) -> Done {
        let host = self.host(node);
        let plan = host
            .offline(Volume::DataDir, |dir| async move { offline::plan_recovery(&dir) })
            .await?;
        if (plan.last.term, plan.last.index) < self.backup.last {
            return self.restore(&[node]).await;
        }
        let recovered = host.offline(Volume::DataDir, |dir| async move { offline::recover(&dir).await });
        self.founding = Some(recovered.await?.founding.to_string());
        self.world.end_history();
        self.give_up_keys(0);
        self.let_others_join(&[node]).await;
        Ok(())
    }

    /// Empties the data directories of the other nodes, which start within the next seconds.
    async fn let_others_join(&mut self, nodes: &[NodeId]) {
        for other in self.ids().into_iter().filter(|other| !nodes.contains(other)) {
            self.empty(other, Volume::DataDir).await;
            self.joins_at
                .insert(other, Instant::now() + self.chance.millis(0, 5_000));
        }
    }

    /// Accepts the loss of the doomed keys, except for the first `kept` writes.
    fn give_up_keys(&self, kept: usize) {
        if let Some(since) = self.doomed.keys {
            self.load
                .ledger()
                .give_up(since.max(kept), |item| !item.is_record());
        }
    }

    fn give_up_records(&self, concerned: impl Fn(u64) -> bool) {
        if let Some(since) = self.doomed.records {
            self.load.ledger().give_up(
                since,
                |item| matches!(item, Item::Record(offset) if concerned(offset)),
            );
        }
    }

    async fn bring_back(&mut self) -> Done {
        if self.shelf.is_empty() {
            return Err("the files are gone".into());
        }
        for (node, files) in std::mem::take(&mut self.shelf) {
            self.host(node).stop().await;
            self.put(node, &files);
        }
        Ok(())
    }

    async fn empty(&self, node: NodeId, volume: Volume) {
        self.host(node).stop().await;
        self.host(node).overwrite(volume, &Image::default());
    }

    async fn replay(&self, path: &Path) -> Done {
        if disk::is_dir(path) {
            let partitions = self.member().ok_or(NO_MEMBER)?.partitions();
            partitions.ensure_topic(LATE_TOPIC, TopicSpec::new(1)).await?;
            rivven_log::offline::replay(path, &self.load.logs, LATE_TOPIC, false).await?;
        } else {
            SetAside::open(path)?.replay(&self.load.logs).await?;
            // The name of the file has the offsets that other records have taken.
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let numbers: Vec<u64> = name.split('-').flat_map(str::parse).collect();
            let (moved, Some(since)) = (numbers[2]..numbers[3], self.doomed.records) else {
                return Ok(());
            };
            self.load.ledger().move_records(since, moved);
        }
        Ok(())
    }

    async fn salvage(&self, node: NodeId) -> Done {
        let host = self.host(node);
        let salvaged = host.offline(Volume::Program, |dir| async move {
            let mut replicas = rivven_log::offline::check(&dir)?.into_iter();
            let broken = replicas.find(|replica| replica.error.is_some());
            broken
                .map(|of| rivven_log::offline::salvage(&dir, (of.topic_id, of.partition)))
                .transpose()
        });
        if let Some((replica, _)) = salvaged.await? {
            self.give_up_records(|offset| offset < replica.offsets.start);
        }
        Ok(())
    }

    /// Elects the replica with the greatest position, as `topic elect` does.
    async fn elect(&self, accepts_loss: bool) -> Done {
        let member = self
            .member()
            .filter(|member| member.measure().live_voters == self.ids().len());
        let partitions = member.ok_or("not all nodes have joined")?.partitions();
        let positions = partitions.positions(TOPIC, 0).await?;
        let map = partitions.assignments();
        let partition = map
            .topic(TOPIC)
            .and_then(|topic| topic.partition(0))
            .ok_or("no such topic")?;
        let is_vouched = partition
            .in_sync()
            .chain(partition.eligible())
            .any(|node| positions.contains_key(&node));
        let best = positions.iter().max_by_key(|(_, position)| **position);
        let (node, position) = best
            .filter(|_| is_vouched || accepts_loss)
            .ok_or("no replica qualifies")?;
        self.give_up_records(|offset| offset >= position.offset);
        partitions.elect_unclean(TOPIC, 0, *node, "advised").await?;
        Ok(())
    }

    async fn set(&self, setting: &str) -> Done {
        let (name, value) = setting.split_once('=').ok_or("no value")?;
        for range in value.split(',').filter_map(|entry| entry.strip_prefix("0:")) {
            let (range, _) = range.split_once('@').ok_or("no epoch")?;
            let (first, last) = range.split_once('-').ok_or("no range")?;
            let range = first.parse::<u64>()?..=last.parse()?;
            self.give_up_records(|offset| range.contains(&offset));
        }
        let settings = [(name.to_owned(), Some(value.to_owned()))].into();
        self.change_topic(TopicChange {
            settings,
            ..TopicChange::default()
        })
        .await
    }

    async fn change_topic(&self, change: TopicChange) -> Done {
        self.member()
            .ok_or(NO_MEMBER)?
            .partitions()
            .change_topic(TOPIC, change)
            .await?;
        Ok(())
    }
}

fn remove(path: &Path) -> std::io::Result<()> {
    if disk::is_dir(path) {
        disk::names(path)?
            .iter()
            .try_for_each(|name| disk::remove(&path.join(name)))?;
        disk::remove_dir(path)?;
    } else {
        disk::remove(path)?;
    }
    disk::sync_dir(path.parent().unwrap_or(path))
}
