//! Before a replica is truncated or deleted, saves those of its records that the leader lacks.
//!
//! After an ordinary election, such records were never acknowledged and can be dropped. After an unclean election, a
//! recovery or a restore, they may have been acknowledged. The node then *sets them aside*: it first saves them to a
//! separate file.

use std::{io, ops::Range, sync::Arc, time::Duration};

use rivven_cluster::{
    LeaderEpoch, NodeId,
    advice::{Action, ActionKind},
    topics::{Partition, PartitionMap},
    transport::{CallCtx, Router},
};
use rivven_types::internal::{ShellCommand, lock};
use tokio::time::Instant;

use super::{
    disk::Slot,
    service::Advice,
    state::{Condition, FailedAttempt, Node, Replica, ReplicaPlacement},
};
use crate::{
    SetAside,
    findings::DATA_SET_ASIDE,
    protocol::{Piece, Storage, Summary},
    set_aside::Origin,
    store::Key,
    wire::Locate,
};

/// A restore or a recovery of the cluster makes the leader epochs jump. The node assumes such an event if the leader
/// epoch of a partition has risen by at least this much.
const REFOUNDING_LEAP: u64 = 1 << 20;

/// Before the node truncates or deletes a replica, it may save the replica's records to a file. That file lists the ids
/// of up to this many nodes' first data directories, to show which cluster the records came from.
///
/// One id would not be enough, because a cluster that is restored from a backup may lack some of its former nodes.
const HISTORY_NODES: usize = 8;

/// Timeout of a call of [`Locate`].
const LOCATE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn serve(router: &Router, node: &Arc<Node>) {
    router.serve(Locate, node, async |node, (key, theirs)| {
        let located = async {
            let replica = node
                .replicas
                .get(key)
                .filter(|of| lock(&of.state).leading.is_some())?;
            let locate = move |storage: &Storage| (storage.summary().start, storage.last_shared(theirs));
            node.inspect(&replica, locate).await
        };
        Ok(located.await)
    });
}

impl Node {
    /// Deletes a replica that is no longer assigned to this node. If the replica may hold acknowledged records that
    /// exist nowhere else, it is kept for now. A later upkeep run then tries again.
    pub(super) async fn close(self: &Arc<Self>, replica: &Arc<Replica>) {
        let key = replica.key;
        let is_damaged = lock(&replica.state).condition == Condition::Damaged;
        if is_damaged && !self.is_open(replica).await && self.keeps_damaged(key) {
            return;
        }
        if !self.may_close(replica).await {
            let remedy = Advice::new(
                "has moved away; it is deleted once they are set aside".to_owned(),
                [],
            );
            return self.change_faults(|faults| drop(faults.kept.insert(key, remedy)));
        }
        let work = |node: &Arc<Self>, replica: &Arc<Replica>, mut slot: Slot| {
            let (topic, partition) = replica.key;
            let map = node.partitions.assignments();
            let is_mine = |found: Partition<'_>| found.replicas().any(|id| id == node.cluster.me().node);
            // Keep the replica if it has meanwhile been assigned to this node again. A leader may already rely on its
            // data.
            if map.partition_of(topic, partition).is_some_and(is_mine) {
                return;
            }
            *slot = None;
            lock(&node.replicas.open).remove(&replica.key);
            let deleted = node.replicas.store.delete(replica.key);
            let mut faults = lock(&node.faults);
            match deleted {
                Ok(()) => _ = faults.undeleted.remove(&replica.key),
                Err(error) if faults.undeleted.insert(replica.key) => {
                    tracing::warn!(topic_id = topic.0, partition, %error, "cannot delete a replica; trying again at each upkeep");
                }
                Err(_) => {}
            }
        };
        self.exclusively_untimed(replica, work).await;
        self.end_keeping(key);
    }

    /// Retries the deletions of replicas that were postponed or have failed.
    pub(super) async fn close_kept(self: &Arc<Self>) {
        let kept: Vec<Key> = lock(&self.faults).kept.keys().copied().collect();
        for replica in kept.into_iter().filter_map(|key| self.replicas.get(key)) {
            if lock(&replica.state).placement == ReplicaPlacement::Closing {
                self.close(&replica).await;
            }
        }
        let undeleted = lock(&self.faults).undeleted.clone();
        for key in undeleted {
            let replica = self.replicas.get_or_add(key);
            let is_back = lock(&replica.state).is_assigned();
            if is_back {
                lock(&self.faults).undeleted.remove(&key);
            } else {
                self.close(&replica).await;
            }
        }
    }

    /// Whether a damaged replica of `partition` may be deleted and then copied again in full.
    ///
    /// The replica may have acknowledged records that the leader lacks. This function saves such records to a separate
    /// file before it returns `true`.
    pub(super) async fn may_discard(self: &Arc<Self>, replica: &Arc<Replica>, partition: &str) -> bool {
        let is_open = self.is_open(replica).await;
        if !is_open && self.keeps_damaged(replica.key) {
            return false;
        }
        if !self.has_intact_leader(replica.key).await {
            tracing::warn!(
                partition,
                "keeping a damaged replica until a leader can read all records"
            );
            return false;
        }
        !is_open || self.may_close(replica).await
    }

    /// Whether the storage of a replica is open, so that its records can be compared with the leader's log. The storage
    /// can still be open after the replica was marked as failed.
    pub(super) async fn is_open(self: &Arc<Self>, replica: &Arc<Replica>) -> bool {
        self.exclusively_untimed(replica, |_, _, slot| slot.is_some())
            .await
            == Some(true)
    }

    /// Decides whether to keep a damaged replica that is not open, and so cannot be compared with the leader's log.
    ///
    /// Keeps the replica if an unclean election or a recovery may have happened since the replica's last write. The
    /// replica may then hold acknowledged records that the leader lacks. A kept replica is reported in the status, for
    /// an operator to inspect.
    fn keeps_damaged(&self, key: Key) -> bool {
        let (topic, partition) = key;
        let map = self.partitions.assignments();
        let summary = self.replicas.get(key).and_then(|of| lock(&of.state).summary);
        let written = summary.map_or(LeaderEpoch(0), |summary| summary.last.epoch);
        let was_unclean = map
            .partition_of(topic, partition)
            .is_some_and(|of| is_unclean_between(&map, key, written, of.leader_epoch()));
        let dir = self.replicas.store.dir().filter(|_| was_unclean);
        let Some(dir) = dir else {
            return false;
        };
        let dir = dir.display();
        let name = format!("{}-{partition}", topic.0);
        let salvage = ShellCommand::new("rivven-node store salvage")
            .operand(&dir)
            .operand(&name);
        let remedy = format!(
            "is damaged; stop the node, and run `{salvage}`, or remove {dir}/{name} to give \
             them up"
        );
        let remedy = Advice::new(
            remedy,
            [Action::new(ActionKind::SalvageStore).at(dir.to_string())],
        );
        self.change_faults(|faults| drop(faults.kept.insert(key, remedy)));
        true
    }

    pub(super) fn end_keeping(&self, key: Key) {
        if lock(&self.faults).kept.contains_key(&key) {
            self.change_faults(|faults| drop(faults.kept.remove(&key)));
        }
    }

    /// Returns whether the replica may be deleted. If the leader lacks some of the replica's records, and those records
    /// may have been acknowledged, first saves them to a separate file.
    async fn may_close(self: &Arc<Self>, replica: &Arc<Replica>) -> bool {
        let key = replica.key;
        let (topic, number) = key;
        let map = self.partitions.assignments();
        let summary = lock(&replica.state)
            .summary
            .filter(|of| of.start < of.last.offset);
        let Some((summary, partition)) = summary.zip(map.partition_of(topic, number)) else {
            return true;
        };
        let end = summary.last.offset;
        let leader = partition.leader();
        if !may_be_acknowledged(&map, key, (&summary, &(end..end)), partition.leader_epoch()) {
            return true;
        }
        drop(map);
        let kept = async {
            let from = self.first_unshared(replica, leader?, summary).await?;
            let keep = move |node: &Arc<Self>, _: &Arc<Replica>, slot: Slot| {
                Some(from >= end || node.set_aside(key, slot.as_ref()?, from..end))
            };
            self.exclusively_untimed(replica, keep).await?
        };
        kept.await == Some(true)
    }

    /// Finds the first offset at which the replica diverges from the log of `leader`. Records that the leader has
    /// removed by retention do not count as a divergence.
    async fn first_unshared(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        leader: NodeId,
        own: Summary,
    ) -> Option<u64> {
        let mut asked = own.last;
        loop {
            let request = (replica.key, asked);
            let ctx = CallCtx::timeout(LOCATE_TIMEOUT);
            let (start, theirs) = self.cluster.call::<Locate>(leader, &request, ctx).await.ok()??;
            let ours = move |_: &Arc<Self>, _: &Arc<Replica>, slot: Slot| {
                slot.as_ref().map(|storage| storage.last_shared(theirs?))
            };
            match self.exclusively_untimed(replica, ours).await?? {
                Some(ours) if Some(ours) == theirs => return Some(ours.offset),
                Some(ours) if ours < asked => asked = ours,
                Some(_) | None => return Some(start.max(own.start)),
            }
        }
    }

    /// Returns whether the leader's replication message `piece` may be stored. If the message would replace records
    /// that may have been acknowledged, first saves those records to a separate file. Blocks.
    pub(super) fn make_way_for(&self, key: Key, storage: &Storage, piece: &Piece) -> bool {
        let Some(offsets) = storage.overruled_by(piece) else {
            return true;
        };
        let map = self.partitions.assignments();
        let summary = storage.summary();
        !may_be_acknowledged(&map, key, (&summary, &offsets), piece.epoch)
            || self.set_aside(key, storage, offsets)
    }

    /// Saves the records at `offsets` to a separate file, for an operator to replay or drop. They must be the last
    /// records of the replica. Returns whether the records may now be removed from the replica. Blocks.
    fn set_aside(&self, key: Key, storage: &Storage, offsets: Range<u64>) -> bool {
        let (topic_id, partition) = key;
        let map = self.partitions.assignments();
        let summary = storage.summary();
        let (Some(topic), false) = (
            map.topic_of(topic_id),
            lock(&self.faults).not_set_aside.contains_key(&key),
        ) else {
            return false;
        };
        let name = topic.name.as_str();
        let limit = self.options.set_aside_bytes;
        let Some(dir) = self
            .replicas
            .store
            .dir()
            .filter(|_| limit > 0 && !rivven_types::internal::is_planted("nothing-set-aside"))
        else {
            tracing::warn!(
                topic = name,
                partition,
                ?offsets,
                "deleting records that the leader lacks"
            );
            return true;
        };
        let origin = Origin {
            topic: name.to_owned(),
            topic_id,
            partition,
            offsets: offsets.clone(),
            epoch: summary.last.epoch,
            history: (map.nodes().take(HISTORY_NODES))
                .map(|node| *node.former.first().unwrap_or(&node.registration.instance))
                .collect(),
        };
        let written = {
            let _turn = lock(&self.setting_aside);
            SetAside::write(dir, &origin, limit, &mut |offset| intact_from(storage, offset))
        };
        match &written {
            Ok(()) => {
                tracing::warn!(
                    topic = name,
                    partition,
                    ?offsets,
                    "set aside records that the leader lacks"
                );
                self.report_set_aside();
            }
            Err(error) => self.change_faults(|faults| {
                let attempt = FailedAttempt {
                    at: Instant::now(),
                    cause: error.to_string(),
                };
                faults.not_set_aside.insert(key, attempt);
            }),
        }
        written.is_ok()
    }

    /// Reports in the status that the node has saved records to separate files, because a leader lacked those records.
    /// Clears the report once the files are gone.
    pub(super) async fn review_set_aside(self: Arc<Self>) {
        let node = Arc::clone(&self);
        drop(self.tasks.blocking(move || node.report_set_aside()).await);
    }

    /// Reports in the status the records that an operator must replay or drop. Blocks. There are two kinds:
    ///
    /// - records that the node has saved to separate files, because a leader lacked them;
    /// - records of a partition that does not exist in the cluster.
    fn report_set_aside(&self) {
        let Some(Ok(all)) = self.replicas.store.dir().map(SetAside::list) else {
            return;
        };
        let advice = all.first().map(|first| {
            let path = first.path().display();
            let count = all.len();
            let bytes: u64 = all.iter().map(SetAside::bytes).sum();
            let replay = Action::new(ActionKind::ReplayRecords)
                .at(path.to_string())
                .of_topic(first.topic());
            let command = replay.command().unwrap_or_default();
            let message = format!(
                "the leader lacked {first}, which may have been acknowledged (files in that directory: {count}, with \
                 {bytes} bytes). Append them again with `{command}`, or drop them with `{}`",
 removal("rm", first.path())
            );
            Advice::new(message, [replay])
        });
        let advice = advice.or_else(|| self.unknown_partitions());
        self.service.note(DATA_SET_ASIDE, advice);
    }

    /// Returns advice for the operator if the store holds records of a partition that does not exist in the cluster.
    /// Blocks.
    fn unknown_partitions(&self) -> Option<Advice> {
        let map = self.partitions.assignments();
        let me = self.cluster.me();
        let dir = self.replicas.store.dir()?;
        // Report nothing until this process is registered in the partition map. Before that, the map may be outdated,
        // and the store may belong to another cluster.
        map.node(me.node).filter(|node| node.registration.start() == me)?;
        let mut unknown = self.replicas.all().into_iter().filter_map(|replica| {
            let (topic, partition) = replica.key;
            let state = lock(&replica.state);
            let is_unknown =
                state.placement == ReplicaPlacement::Unknown && map.partition_of(topic, partition).is_none();
            let summary = state
                .summary
                .filter(|of| is_unknown && of.start < of.last.offset)?;
            drop(state);
            let path = dir.join(format!("{}-{partition}", topic.0));
            rivven_cluster::disk::is_dir(&path).then_some((path, summary.start, summary.last.offset - 1))
        });
        let (path, first, last) = unknown.next()?;
        let remove = removal("rm -r", &path);
        let path = path.display();
        let count = unknown.count() + 1;
        let replay = Action::new(ActionKind::ReplayRecords).at(path.to_string());
        let command = replay.command().unwrap_or_default();
        let message = format!(
            "it has offsets {first} to {last} of a partition that the cluster lacks, as after the restore of an older backup \
             (such replicas: {count}). Create the topic, and append them with `{command}`, or drop them with `{remove}`"
        );
        Some(Advice::new(message, [replay]))
    }
}

/// Whether the records at `offsets`, which the leader of `epoch` lacks, may have been acknowledged to a producer.
///
/// Normally they were not, because a leader from an ordinary election has all acknowledged records. Returns `true` in
/// two cases:
///
/// - This replica knows that some of the records were committed.
/// - An unclean election, a recovery or a restore may have happened since this replica's last write.
fn may_be_acknowledged(
    map: &PartitionMap,
    key: Key,
    (summary, offsets): (&Summary, &Range<u64>),
    epoch: LeaderEpoch,
) -> bool {
    offsets.start < summary.watermark || is_unclean_between(map, key, summary.last.epoch, epoch)
}

/// Whether an unclean election, a recovery or a restore may have happened between the leader epochs `written` and
/// `now`.
pub(super) fn is_unclean_between(
    map: &PartitionMap,
    key: Key,
    written: LeaderEpoch,
    now: LeaderEpoch,
) -> bool {
    // Look for an unclean election at or after the leader epoch `written`. The map stores only the partition epoch of
    // each election, not its leader epoch. A partition epoch is never below the leader epoch, so this comparison misses
    // no such election. At worst, it also counts an earlier election.
    let mut elections = map.unclean_elections().iter();
    now.0.saturating_sub(written.0) >= REFOUNDING_LEAP
        || elections.any(|of| (of.topic, of.partition) == key && of.partition_epoch.0 >= written.0)
}

/// Reads the next batches from `offset` on, and skips damaged batches.
fn intact_from(storage: &Storage, mut offset: u64) -> io::Result<Vec<crate::Batch>> {
    loop {
        match storage.read(offset, 1 << 20) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                offset = Some(storage.damage_at(offset)?.end)
                    .filter(|end| *end > offset)
                    .ok_or(error)?;
            }
            read => return read,
        }
    }
}

/// Command that removes `path`, in whichever directory it is run.
fn removal(program: &'static str, path: &std::path::Path) -> ShellCommand {
    let whole = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    ShellCommand::new(program).operand(whole.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_removal_names_one_whole_path() {
        let command = removal("rm -r", "app data/0-0".as_ref()).to_string();
        let whole = std::env::current_dir().unwrap().join("app data/0-0");
        assert_eq!(command, format!("rm -r '{}'", whole.display()));
    }
}
