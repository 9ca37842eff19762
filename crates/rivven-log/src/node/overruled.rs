//! Records that a follower has to remove because its leader lacks them: set aside if they may have been acknowledged.

use std::{io, ops::Range, sync::Arc};

use rivven_cluster::{LeaderEpoch, PartitionMap};
use tokio::time::Instant;

use super::state::{Key, Node, lock};
use crate::{
    SetAside,
    protocol::{Piece, Storage, Summary},
    set_aside::Origin,
};

/// Leap of the leader epoch that only a restore or a recovery makes.
const REFOUNDING_LEAP: u64 = 1 << 20;

impl Node {
    /// Sets aside the records that `piece` overrules, where that is needed. Returns whether it may be stored. Blocks.
    pub(super) fn make_way_for(&self, key: Key, storage: &Storage, piece: &Piece) -> bool {
        let Some(offsets) = storage.overruled_by(piece) else {
            return true;
        };
        let (map, summary) = (self.partitions.assignments(), storage.summary());
        if !may_be_acknowledged(&map, key, (&summary, &offsets), piece.epoch) {
            return true;
        }
        let (Some(topic), false) = (
            map.topic_of(key.0),
            lock(&self.faults).not_set_aside.contains_key(&key),
        ) else {
            return false;
        };
        let (name, partition, limit) = (topic.name.as_str(), key.1, self.options.set_aside_bytes);
        let Some(dir) = self.replicas.store.dir().filter(|_| limit > 0) else {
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
            topic_id: key.0,
            partition,
            offsets: offsets.clone(),
            epoch: summary.last.epoch,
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
                faults
                    .not_set_aside
                    .insert(key, (Instant::now(), error.to_string()));
            }),
        }
        written.is_ok()
    }

    /// Shows the records that are set aside in the status, or ends that once their files are gone.
    pub(super) async fn review_set_aside(self: &Arc<Self>) {
        let node = Arc::clone(self);
        drop(self.tasks.blocking(move || node.report_set_aside()).await);
    }

    /// Blocks.
    fn report_set_aside(&self) {
        let Some(Ok(all)) = self.replicas.store.dir().map(SetAside::list) else {
            return;
        };
        let message = all.first().map(|first| {
            let (path, count) = (first.path().display(), all.len());
            let bytes: u64 = all.iter().map(SetAside::bytes).sum();
            format!(
                "the leader lacked {first}, which may have been acknowledged (files in that directory: {count}, with \
                 {bytes} bytes). Append them again with `rivven-node store replay {path}`, or drop them with `rm {path}`"
            )
        });
        self.cluster.set_data_set_aside(message.as_deref());
    }
}

/// Whether records that the leader of `epoch` lacks may have been acknowledged. An ordinary election proves that they
/// were not.
fn may_be_acknowledged(
    map: &PartitionMap,
    key: Key,
    (summary, offsets): (&Summary, &Range<u64>),
    epoch: LeaderEpoch,
) -> bool {
    let written = summary.last.epoch.0;
    // A partition epoch is never below the leader epoch of its time.
    let mut elections = map.unclean_elections().iter();
    offsets.start < summary.watermark
        || epoch.0.saturating_sub(written) >= REFOUNDING_LEAP
        || elections.any(|of| (of.topic, of.partition) == key && of.partition_epoch.0 >= written)
}

/// Next batches from `offset` on that are not damaged.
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
