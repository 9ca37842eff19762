//! Repair of *holes*: runs of damaged batches in a replica.
//!
//! The node fetches the batches of a hole from any other replica that has them. If no replica has them, the node
//! reports the hole. The damaged replica stays in sync meanwhile, so only the records in the hole are unavailable.

use std::{io, ops::Range, sync::Arc, time::Duration};

use rivven_cluster::{
    LeaderEpoch, NodeId,
    topics::{NodeStatus, PartitionMap},
    transport::{CallCtx, CallError, Router},
};
use rivven_types::internal::lock;
use tokio::time::{Instant, sleep};

use super::{
    metrics::MENDED_RECORDS,
    state::{Hole, Node, Replica},
};
use crate::{
    Batch,
    protocol::{Content, Piece, Storage},
    store::Key,
    wire::{Fetch, MAX_READ_BYTES, Verified, Verify},
};

/// Topic setting that lists the records whose loss an operator has accepted: `PARTITION:FIRST-LAST@EPOCH,…`.
///
/// After an unclean election, new records can get the same offsets as the lost records. Each entry has a leader epoch,
/// so that it does not also cover those new records.
pub(super) const ACCEPTED_LOSS: &str = "x-accepted-loss";

/// If no other replica could supply a range of damaged records, reads of that range fail for this long without asking
/// the other replicas again.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// Timeout of a call that fetches batches from another replica.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of a call of [`Verify`].
const VERIFY_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of reads that the leader makes to answer one call of [`Verify`].
const VERIFY_READS: usize = 8;

/// Approximate size limit of one repair write, which replaces damaged batches with copies from another replica. The
/// limit is high so that one write can cover a bad disk sector entirely.
const PATCH_BYTES: usize = 16 << 20;

/// Maximum number of holes (runs of damaged batches) that a node tracks. Further holes are not recorded, but later
/// reads and scrubs find them again.
const MAX_HOLES: usize = 4_096;

pub(super) fn serve(router: &Router, node: &Arc<Node>) {
    router.serve(Fetch, node, async |node, (key, offset)| {
        Ok(node.supply(key, offset).await.unwrap_or_default())
    });
    router.serve(Verify, node, async |node, (key, offset)| {
        Ok(node.verify(key, offset).await.unwrap_or(Verified::Unconfirmed))
    });
}

/// Tries to repair the known holes (runs of damaged batches) once per upkeep interval, until the node stops.
pub(super) async fn run(node: Arc<Node>) {
    loop {
        sleep(node.options.upkeep_interval).await;
        let holes: Vec<(Key, u64)> = lock(&node.faults).holes.keys().copied().collect();
        for (key, offset) in holes {
            let mended = async { node.mend(&node.replicas.get(key)?, offset).await };
            if !matches!(mended.await, Some(Err(hole)) if hole.offsets.start == offset) {
                node.change_faults(|faults| drop(faults.holes.remove(&(key, offset))));
            }
        }
    }
}

impl Node {
    /// Reads a replica at `offset`. If the read hits damaged batches, repairs them and reads again. Returns `None` if
    /// the replica is closed or has failed.
    pub(super) async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        offset: u64,
        work: impl Fn(&Storage) -> io::Result<T> + Copy + Send + 'static,
    ) -> Option<Result<T, Hole>> {
        if let Some(hole) = self.hole_in_pause(replica.key, offset) {
            return Some(Err(hole));
        }
        let error = match self.inspect(replica, work).await? {
            Ok(read) => return Some(Ok(read)),
            Err(error) if error.kind() != io::ErrorKind::InvalidData => error,
            Err(_) => match Box::pin(self.mend(replica, offset)).await? {
                Err(hole) => return Some(Err(hole)),
                Ok(()) => match self.inspect(replica, work).await? {
                    Ok(read) => return Some(Ok(read)),
                    Err(error) => error,
                },
            },
        };
        let damage = self.inspect(replica, move |storage| {
            Damage::new(storage, offset..offset + 1, error)
        });
        self.give_up(replica, &damage.await?).map(Err)
    }

    /// Whether an operator has accepted the loss of the records in `hole`.
    pub(super) fn is_accepted(&self, key: Key, hole: &Hole) -> bool {
        let (_, partition) = key;
        let map = self.partitions.assignments();
        is_accepted(accepted_losses(&map, key), partition, hole)
    }

    /// Whether the leader of a partition can read all its records. Another replica of the partition may be deleted only
    /// if the leader can.
    pub(super) async fn has_intact_leader(&self, key: Key) -> bool {
        let (topic, partition) = key;
        let map = self.partitions.assignments();
        let Some(leader) = map.partition_of(topic, partition).and_then(|of| of.leader()) else {
            return false;
        };
        drop(map);
        let mut offset = 0;
        loop {
            let ctx = CallCtx::timeout(VERIFY_TIMEOUT);
            match self.cluster.call::<Verify>(leader, &(key, offset), ctx).await {
                Ok(Verified::Until(next)) if next > offset => offset = next,
                Ok(verified) => return verified == Verified::Intact,
                Err(_) => return false,
            }
        }
    }

    /// Prepares the replica for a truncation that the leader's replication message `piece` would cause. A stored log
    /// cannot end in a damaged batch, so this repairs the batch that would become the last. Returns `None` if the
    /// message cannot be applied yet.
    pub(super) async fn mend_before_truncation(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        piece: &Piece,
    ) -> Option<()> {
        let end = lock(&replica.state).summary?.last.offset;
        if !matches!(&piece.content, Content::Batches { after, batches } if after.offset < end && !batches.is_empty())
        {
            return Some(());
        }
        let piece = piece.clone();
        let last_kept = move |storage: &Storage| storage.overruled_by(&piece)?.start.checked_sub(1);
        let Some(offset) = self.inspect(replica, last_kept).await? else {
            return Some(());
        };
        match self
            .read(replica, offset, move |storage| storage.read(offset, 0))
            .await?
        {
            Ok(_) => Some(()),
            // The batch that would become the last one is damaged, and cannot be repaired. If an operator has accepted
            // the loss of its records, let the leader's message through anyway. The replica is then marked as failed,
            // and is copied again in full.
            Err(hole) => self.is_accepted(replica.key, &hole).then_some(()),
        }
    }

    /// Repairs the damaged batches around `offset` with copies from the other replicas. Returns `None` if the replica
    /// is closed or has failed.
    async fn mend(self: &Arc<Self>, replica: &Arc<Replica>, offset: u64) -> Option<Result<(), Hole>> {
        let _turn = replica.mending.lock().await;
        let key = replica.key;
        loop {
            if let Some(hole) = self.hole_in_pause(key, offset) {
                return Some(Err(hole));
            }
            let found = self
                .inspect(replica, move |storage| find(storage, offset))
                .await?;
            let Some(damage) = found else {
                return Some(Ok(()));
            };
            if damage.error.kind() != io::ErrorKind::InvalidData {
                return self.give_up(replica, &damage).map(Err);
            }
            self.note_hole(key, &damage, None);
            let Range { start, end } = damage.offsets;
            match self.patch(replica, &damage.offsets).await? {
                Ok(true) => {
                    self.change_faults(|faults| drop(faults.holes.remove(&(key, start))));
                    let rest = self.inspect(replica, move |storage| {
                        find(storage, end - 1).or_else(|| find(storage, start))
                    });
                    if let Some(rest) = rest.await? {
                        self.note_hole(key, &rest, None);
                    }
                }
                Ok(false) => return Some(Err(self.note_hole(key, &damage, Some(Instant::now())))),
                Err(cause) => {
                    let (topic, partition) = key;
                    tracing::info!(topic_id = topic.0, partition, %cause, "cannot mend single batches of a replica");
                    return self.give_up(replica, &damage).map(Err);
                }
            }
        }
    }

    /// Repairs the beginning or the end of the damaged range `hole`, with batches from another replica.
    ///
    /// Returns `false` if no other replica has those batches. Returns an error if the damage can be repaired only by
    /// copying the whole replica.
    async fn patch(self: &Arc<Self>, replica: &Arc<Replica>, hole: &Range<u64>) -> Option<io::Result<bool>> {
        for peer in self.other_replicas(replica.key) {
            let batches = match self.fetch_edge(peer, replica.key, hole).await {
                Ok(batches) if !batches.is_empty() => batches,
                Ok(_) | Err(_) => continue,
            };
            let start = batches.first()?.offset().max(hole.start);
            let end = batches.last()?.end().min(hole.end);
            let patch = move |storage: &mut Storage| match storage.patch(start, &batches) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::Unsupported | io::ErrorKind::InvalidInput
                    ) =>
                {
                    Ok(Err(error))
                }
                // The repair could not be written, so the replica is still damaged, and must be reopened. Return
                // `InvalidData`, because that error kind marks the replica as damaged rather than merely failed.
                Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
                Ok(false) => Ok(Ok(false)),
                Ok(true) => Ok(storage.read(start, 0).map(|_| true)),
            };
            match self.change(replica, patch).await? {
                Ok(false) => {}
                Ok(true) => {
                    let (topic, partition) = replica.key;
                    tracing::warn!(
                        topic_id = topic.0,
                        partition,
                        start,
                        end,
                        peer,
                        "replaced damaged records; check the disk"
                    );
                    metrics::counter!(MENDED_RECORDS).increment(end - start);
                    return Some(Ok(true));
                }
                Err(error) => return Some(Err(error)),
            }
        }
        Some(Ok(false))
    }

    /// Fetches from `peer` the batches at the beginning of the damaged range `hole`. If `peer` lacks those batches,
    /// fetches the batches at the end of the range instead.
    async fn fetch_edge(&self, peer: NodeId, key: Key, hole: &Range<u64>) -> Result<Vec<Batch>, CallError> {
        let first = self.fetch(peer, key, hole).await?;
        if !first.is_empty() {
            return Ok(first);
        }
        // The peer's copy is damaged at this offset too, and we do not know where its damage ends. Fetch backwards from
        // the end of our damaged range, and go twice as far back with each attempt.
        let mut last = Vec::new();
        let mut from = hole.end - 1;
        while from > hole.start {
            let batches = self.fetch(peer, key, &(from..hole.end)).await?;
            match batches.first().zip(batches.last()) {
                Some((first, end)) if first.offset() <= from && end.end() >= hole.end => {
                    from = first.offset().saturating_sub(hole.end - first.offset());
                }
                Some(_) | None => break,
            }
            last = batches;
        }
        Ok(last)
    }

    /// Fetches batches from `peer`, starting at the beginning of the damaged range `hole`.
    async fn fetch(&self, peer: NodeId, key: Key, hole: &Range<u64>) -> Result<Vec<Batch>, CallError> {
        let mut batches = Vec::new();
        let mut offset = hole.start;
        let mut bytes = 0;
        while offset < hole.end && bytes < PATCH_BYTES {
            let ctx = CallCtx::timeout(FETCH_TIMEOUT);
            let more = self.cluster.call::<Fetch>(peer, &(key, offset), ctx).await?;
            match more.last() {
                Some(last) if last.end() > offset => offset = last.end(),
                Some(_) | None => break,
            }
            bytes += more.iter().map(|batch| batch.bytes().len()).sum::<usize>();
            batches.extend(more);
        }
        Ok(batches)
    }

    /// Answers a [`Fetch`] call from another replica that is repairing itself.
    ///
    /// If this node's copy is damaged too, this only records the damage. A repair here might need batches from the
    /// calling node, which is waiting for this answer.
    async fn supply(self: &Arc<Self>, key: Key, offset: u64) -> Option<Vec<Batch>> {
        let replica = self
            .replicas
            .get(key)
            .filter(|of| lock(&of.state).is_assigned())?;
        let read = move |storage: &Storage| {
            storage
                .read(offset, MAX_READ_BYTES)
                .map_err(|_| find(storage, offset))
        };
        match self.inspect(&replica, read).await? {
            Ok(batches) => Some(
                batches
                    .into_iter()
                    .take_while(|batch| !batch.is_placeholder())
                    .collect(),
            ),
            Err(found) => {
                self.note_hole(key, &found?, None);
                None
            }
        }
    }

    /// Answers [`Verify`].
    async fn verify(self: &Arc<Self>, key: Key, mut offset: u64) -> Option<Verified> {
        let replica = self.replicas.get(key)?;
        for _ in 0..VERIFY_READS {
            let summary = {
                let state = lock(&replica.state);
                state.leading.as_ref().and(state.summary)?
            };
            offset = offset.max(summary.start);
            if offset >= summary.last.offset {
                return Some(Verified::Intact);
            }
            let read = self.read(&replica, offset, move |storage| {
                storage.read(offset, MAX_READ_BYTES)
            });
            offset = match read.await? {
                Ok(batches) => batches.last()?.end(),
                Err(hole) => self.is_accepted(key, &hole).then_some(hole.offsets.end)?,
            };
        }
        Some(Verified::Until(offset))
    }

    /// Handles damage that cannot be repaired in place. Normally this marks the replica as failed, and returns `None`.
    ///
    /// The partition's last copy is not marked as failed, and keeps serving its intact records. In that case this
    /// reports the damaged range in the status, and returns the range.
    fn give_up(&self, replica: &Replica, damage: &Damage) -> Option<Hole> {
        if self.is_last_copy(replica.key) {
            return Some(self.note_hole(replica.key, damage, Some(Instant::now())));
        }
        self.fail(replica, &damage.error);
        None
    }

    fn note_hole(&self, key: Key, damage: &Damage, given_up: Option<Instant>) -> Hole {
        let offsets = &damage.offsets;
        let mut hole = Hole {
            offsets: offsets.clone(),
            epoch: damage.epoch,
            cause: damage.error.to_string(),
            given_up,
        };
        self.change_faults(|faults| {
            // Replace the known holes that overlap this hole. The bounds of a hole change when a part of it is repaired
            // or removed by retention.
            let before = faults.holes.range((key, 0)..(key, offsets.end)).rev();
            let overlapped = before.take_while(|(_, known)| known.offsets.end > offsets.start);
            for start in overlapped.map(|(start, _)| *start).collect::<Vec<_>>() {
                let known = faults.holes.remove(&start);
                hole.given_up = hole.given_up.or(known.and_then(|known| known.given_up));
            }
            if faults.holes.len() < MAX_HOLES {
                faults.holes.insert((key, offsets.start), hole.clone());
            }
        });
        hole
    }

    /// Returns the damaged range at `offset` if a repair of that range has just failed, and it is too early for a
    /// retry.
    fn hole_in_pause(&self, key: Key, offset: u64) -> Option<Hole> {
        let faults = lock(&self.faults);
        let (_, hole) = faults.holes.range((key, 0)..=(key, offset)).next_back()?;
        let pause = SEARCH_PAUSE.min(self.options.upkeep_interval / 2);
        (hole.offsets.contains(&offset) && hole.given_up?.elapsed() < pause).then(|| hole.clone())
    }

    /// Nodes that are not down and hold another replica.
    fn other_replicas(&self, (topic, partition): Key) -> Vec<NodeId> {
        let map = self.partitions.assignments();
        let runs = |node: &NodeId| {
            map.node(*node)
                .is_some_and(|node| node.status != NodeStatus::Down)
        };
        let replicas = map
            .partition_of(topic, partition)
            .into_iter()
            .flat_map(|of| of.replicas());
        replicas
            .filter(|node| *node != self.cluster.me().node && runs(node))
            .collect()
    }
}

/// Range of records that could not be read.
struct Damage {
    offsets: Range<u64>,
    /// Leader epoch of the last unreadable record.
    epoch: LeaderEpoch,
    error: io::Error,
}

impl Damage {
    fn new(storage: &Storage, offsets: Range<u64>, error: io::Error) -> Self {
        let epoch = storage.epoch_before(offsets.end);
        Self {
            offsets,
            epoch,
            error,
        }
    }
}

/// Finds the range of unreadable records around `offset`. Returns `None` if the record at `offset` is readable. Blocks.
fn find(storage: &Storage, offset: u64) -> Option<Damage> {
    // Retention may have removed the beginning of the damaged range.
    let offset = offset.max(storage.summary().start);
    let error = storage.read(offset, 0).err()?;
    let offsets = storage
        .damage_at(offset)
        .ok()
        .filter(|offsets| !offsets.is_empty());
    Some(Damage::new(storage, offsets.unwrap_or(offset..offset + 1), error))
}

/// Value of [`ACCEPTED_LOSS`] in the settings of a topic. A cluster-wide value is ignored.
pub(super) fn accepted_losses(map: &PartitionMap, (topic, _): Key) -> &str {
    let value = map
        .topic_of(topic)
        .and_then(|topic| topic.get().settings.get(ACCEPTED_LOSS));
    value.unwrap_or_default()
}

/// Whether an operator has accepted the loss of all records in `hole`. `setting` is the list of accepted losses, and
/// one of its entries must cover the whole range.
pub(super) fn is_accepted(setting: &str, partition: u32, hole: &Hole) -> bool {
    let covers = |entry: &str| {
        let (number, rest) = entry.trim().split_once(':')?;
        let (range, epoch) = rest.split_once('@')?;
        let (first, last) = range.split_once('-')?;
        let accepted = first.parse::<u64>().ok()?..=last.parse().ok()?;
        Some(
            number.parse() == Ok(partition)
                && accepted.contains(&hole.offsets.start)
                && accepted.contains(&(hole.offsets.end - 1))
                && hole.epoch.0 <= epoch.parse().ok()?,
        )
    };
    setting.split(',').any(|entry| covers(entry) == Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_offsets_of_a_partition_are_accepted_up_to_their_epoch() {
        let setting = "nonsense, 0:10-19@2,3:5-5@1,4:7-@1,5:7-7";
        for (partition, offsets, epoch, expected) in [
            (0, 10..20, 2, true),
            (0, 12..13, 1, true),
            (0, 10..20, 3, false),
            (0, 9..12, 2, false),
            (0, 19..21, 2, false),
            (1, 10..20, 2, false),
            (3, 5..6, 1, true),
            (4, 7..8, 1, false),
            (5, 7..8, 1, false),
        ] {
            let hole = Hole {
                offsets,
                epoch: LeaderEpoch(epoch),
                cause: String::new(),
                given_up: None,
            };
            assert_eq!(
                is_accepted(setting, partition, &hole),
                expected,
                "{partition}: {hole:?}"
            );
        }
    }
}
