//! [`Holdings`]: a file in the data directory that records how much data each replica has in the data plane's storage.
//!
//! With this record, a node notices if the storage is missing or outdated, and does not treat it as complete. This
//! module does no I/O: the caller passes in what it has found at startup.

use std::collections::BTreeMap;

use rivven_partition::{LeaderEpoch, Position};
use rivven_types::BootEpoch;
use serde::{Deserialize, Serialize};

use super::label::StoreId;
use crate::duty::PartitionKey;

/// Name of the file in the data directory.
pub(super) const FILE: &str = "holdings";

/// End position that is recorded if it is unknown how much data a replica should have. No real position is this high,
/// so the replica always counts as lacking data.
const UNKNOWN_END: Position = Position::new(LeaderEpoch(u64::MAX), u64::MAX);

/// Extent that is recorded for a replica of which only this is known: it was not empty at the last start. Every
/// position beyond the start reaches it.
const FILLED: Extent = Extent::new(Position::EMPTY, Position::new(LeaderEpoch(0), 1));

/// Positions up to which one replica holds data. Returned by `DataPlane::extent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Extent {
    /// Position up to which the data is both synced on this node and known to be acknowledged.
    pub acknowledged: Position,
    /// Position after all synced data.
    pub end: Position,
}

impl Extent {
    /// Extent of a replica without data.
    pub const EMPTY: Self = Self::new(Position::EMPTY, Position::EMPTY);

    /// Creates the extent of a replica whose data is synced up to `end`, and known to be acknowledged up to
    /// `acknowledged`.
    #[must_use]
    pub const fn new(acknowledged: Position, end: Position) -> Self {
        Self { acknowledged, end }
    }
}

/// Record of which storage this node uses, and of how much data each replica has in that storage. It was written by the
/// most recent process of this node that tried to register with the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holdings {
    store: StoreId,
    /// Whether `extents` was recorded at a clean shutdown. If not, the replicas may have received more data afterwards.
    is_final: bool,
    /// For each replica, the positions up to which it is known to have data. The replica may have more.
    extents: BTreeMap<PartitionKey, Extent>,
    /// Replicas that have less data than they should. A replica stays listed until it is in sync again.
    lacking: BTreeMap<PartitionKey, Lack>,
}

/// Data that a replica should have, but that was not found at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lack {
    extent: Extent,
    /// Set if the replica may have received more data after `extent` was recorded. The value is the id of the storage
    /// to which that data would have been written.
    grown_in: Option<StoreId>,
    /// Boot epoch (restart counter) that this node had when it first detected the loss.
    since: BootEpoch,
}

/// Facts that a starting node has gathered about the data in its storage. They are compared with the recorded
/// `Holdings` to detect lost data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found<'a> {
    pub(super) boot_epoch: BootEpoch,
    pub(super) store: StoreId,
    /// End position of each replica that has data, sorted by partition. `None` if the data plane reports none.
    pub(super) positions: Option<&'a [(PartitionKey, Position)]>,
    /// Replicas that were repaired, and may have lost their newest data in the repair.
    pub(super) incomplete: &'a [PartitionKey],
    /// Whether the stored data may have changed since this node last registered with the cluster. `true` if the process
    /// that made that registration has crashed, or if the data was modified while the node was stopped.
    pub(super) has_changed: bool,
}

impl Holdings {
    /// Whether this record says for any replica how much data the replica should have.
    pub(super) fn has_extents(&self) -> bool {
        !self.extents.is_empty() || !self.lacking.is_empty()
    }

    /// Detects lost data at startup. `held` lists the replicas that are assigned to this node, and `found` describes
    /// what the storage contains now. A replica that has less data than was recorded for it is marked as lacking data.
    ///
    /// Returns whether the set of replicas that lack data has changed.
    pub(super) fn start(&mut self, found: Found<'_>, held: impl Iterator<Item = PartitionKey>) -> bool {
        // If the storage is empty but should contain data, the node may have been started on the wrong storage. In that
        // case, mark all replicas as lacking data, including those that are supposed to be empty. An unmarked replica
        // would accept writes, and these writes would disappear once the operator puts the original storage back.
        let may_have_grown = match found.positions {
            Some(positions) => {
                let is_missing = positions.is_empty() && !self.extents.is_empty();
                is_missing || (found.has_changed && !self.is_final)
            }
            // Without positions, only the id of the storage shows whether the data is there.
            None => self.store.is_some(),
        };
        let grown_in = may_have_grown.then_some(self.store);
        let before = std::mem::take(&mut self.lacking);
        for key in held {
            let mut lack = before.get(&key).copied().unwrap_or_else(|| Lack {
                extent: self.extents.get(&key).copied().unwrap_or(Extent::EMPTY),
                grown_in,
                since: found.boot_epoch,
            });
            let is_end_known = lack.grown_in.is_none() && ![Extent::EMPTY, FILLED].contains(&lack.extent);
            if !is_end_known && found.incomplete.contains(&key) {
                lack.extent.end = UNKNOWN_END;
            }
            // Check whether the replica's newest data may have been written to a different storage than the one now in
            // use. This is decided by comparing the ids of the two storages. A current storage without an id does not
            // count as different, because it may be the original storage that has merely lost its label file.
            let is_elsewhere =
                found.store.is_some() && lack.grown_in.is_some_and(|store| store != found.store);
            let position = found.position(key);
            let end = lack.extent.end;
            // Positions are normally compared by epoch first. But if all records of a replica have expired, the replica
            // may no longer know its epoch, and reports 0. In that case, compare only the offsets.
            let is_shorter = if position.epoch.0 == 0 {
                position.offset < end.offset
            } else {
                position < end
            };
            if is_elsewhere || (is_shorter && found.positions.is_some()) {
                self.extents.remove(&key);
                self.lacking.insert(key, lack);
            } else if lack.extent != Extent::EMPTY {
                let acknowledged = lack.extent.acknowledged;
                self.extents.insert(key, Extent::new(acknowledged, acknowledged));
            }
        }
        (self.store, self.is_final) = (found.store, false);
        !before.keys().eq(self.lacking.keys())
    }

    /// Records which replicas the start has found with data, if nothing more is known of them. A storage without an id and
    /// without extents would otherwise leave no trace in a crash, and could be missing afterwards without notice.
    ///
    /// The `positions` themselves are no lower bound, because a later leader may replace the end of the data.
    pub(super) fn note_filled(
        &mut self,
        positions: &[(PartitionKey, Position)],
        is_held: impl Fn(PartitionKey) -> bool,
    ) {
        for &(key, position) in positions {
            let is_unknown = self.extents.get(&key).is_none_or(|known| *known == Extent::EMPTY);
            if position.offset > 0 && is_unknown && is_held(key) && !self.lacking.contains_key(&key) {
                self.extents.insert(key, FILLED);
            }
        }
    }

    /// Drops obsolete entries:
    /// - A replica that was marked as lacking data loses that mark once it has been in sync after the loss.
    /// - A replica that is no longer assigned to this node is forgotten entirely.
    ///
    /// `in_sync` returns the state of a replica:
    /// - `None`: the replica is no longer assigned to this node.
    /// - `Some(None)`: the replica is not in sync.
    /// - `Some(Some(epoch))`: the replica is listed as in sync. `epoch` is the boot epoch (restart counter) of the
    ///   process that the listing refers to. It tells whether the listing dates from before the loss.
    pub(super) fn settle(&mut self, in_sync: impl Fn(PartitionKey) -> Option<Option<BootEpoch>>) {
        self.lacking
            .retain(|key, lack| in_sync(*key).is_some_and(|start| start < Some(lack.since)));
        self.extents.retain(|key, _| in_sync(*key).is_some());
    }

    /// Records how much data each replica has now. Pass `true` for `is_final` at a clean shutdown, when the replicas
    /// receive no more data.
    pub(super) fn note(&mut self, extents: impl Iterator<Item = (PartitionKey, Extent)>, is_final: bool) {
        self.is_final = is_final;
        if is_final {
            // A clean stop knows the real ends, also of replicas that were emptied.
            self.extents.retain(|_, extent| *extent != FILLED);
        }
        for (key, Extent { acknowledged, end }) in extents {
            // Except at a clean shutdown, record only the acknowledged position as the end of the replica's data. A
            // later leader may still replace the unacknowledged data.
            let extent = Extent::new(acknowledged, if is_final { end } else { acknowledged });
            if extent == Extent::EMPTY || self.lacking.contains_key(&key) {
                self.extents.remove(&key);
            } else {
                self.extents.insert(key, extent);
            }
        }
    }

    /// Lists the replicas that have less data than they should. For each one, also returns the position up to which its
    /// data is known to have been acknowledged before the loss.
    pub(super) fn lacking(&self) -> impl Iterator<Item = (PartitionKey, Position)> {
        self.lacking
            .iter()
            .map(|(key, lack)| (*key, lack.extent.acknowledged))
    }
}

impl Found<'_> {
    fn position(&self, key: PartitionKey) -> Position {
        position_of(self.positions.unwrap_or_default(), key)
    }
}

/// End position of a replica among `positions`, which are sorted by partition.
pub(super) fn position_of(positions: &[(PartitionKey, Position)], key: PartitionKey) -> Position {
    let at = positions.binary_search_by_key(&key, |(key, _)| *key);
    let found = at.ok().and_then(|at| positions.get(at));
    found.map_or(Position::EMPTY, |(_, position)| *position)
}

#[cfg(test)]
mod tests;
