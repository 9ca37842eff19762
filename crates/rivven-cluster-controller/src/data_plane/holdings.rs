//! [`Holdings`]: the file in which a data directory remembers what the storage of its data plane holds, so that a
//! missing or older storage does not pass for the whole data. Pure: the findings of a start are arguments.

use std::collections::BTreeMap;

use rivven_partition::{LeaderEpoch, Position};
use rivven_types::BootEpoch;
use serde::{Deserialize, Serialize};

use super::label::StoreId;
use crate::duty::PartitionKey;

/// Name of the file in the data directory.
pub(super) const FILE: &str = "holdings";

/// End of a replica that has had an unknown amount of data. No replica reaches it.
const UNKNOWN_END: Position = Position::new(LeaderEpoch(u64::MAX), u64::MAX);

/// Data of one replica, for `DataPlane::extent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Extent {
    /// Position up to which this node knows that the data was acknowledged, and has synced it.
    pub acknowledged: Position,
    /// Position after all synced data.
    pub end: Position,
}

impl Extent {
    /// Extent of a replica without data.
    pub const EMPTY: Self = Self::new(Position::EMPTY, Position::EMPTY);

    /// Extent of a replica whose data is synced up to `end`, and known to be `acknowledged` up to that position.
    #[must_use]
    pub const fn new(acknowledged: Position, end: Position) -> Self {
        Self { acknowledged, end }
    }
}

/// Storage and replicas of the last start that has asked to register.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holdings {
    store: StoreId,
    /// Whether the extents are those of a clean stop. Otherwise the replicas may have grown since.
    is_final: bool,
    /// Least data that each replica has.
    extents: BTreeMap<PartitionKey, Extent>,
    /// Replicas that lack data, until they are in sync again.
    lacking: BTreeMap<PartitionKey, Lack>,
}

/// Data that a replica should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lack {
    extent: Extent,
    /// Storage in which the replica may have grown beyond that.
    grown_in: Option<StoreId>,
    /// First start that has missed the data.
    since: BootEpoch,
}

/// Findings of a start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found<'a> {
    pub(super) boot_epoch: BootEpoch,
    pub(super) store: StoreId,
    /// Positions of the replicas that have data, ascending.
    pub(super) positions: &'a [(PartitionKey, Position)],
    /// Replicas whose end a repair may have cut off.
    pub(super) incomplete: &'a [PartitionKey],
    /// Whether the start that the cluster knows has crashed, or has left other data.
    pub(super) has_changed: bool,
}

impl Holdings {
    /// Whether the data plane has ever reported an extent that still counts.
    pub(super) fn has_extents(&self) -> bool {
        !self.extents.is_empty() || !self.lacking.is_empty()
    }

    /// Compares the replicas that the node holds with what it has `found`. Returns whether other replicas lack data
    /// than before.
    pub(super) fn start(&mut self, found: Found<'_>, held: impl Iterator<Item = PartitionKey>) -> bool {
        // Empty replicas wait with the others. They would otherwise take data that is hidden once the storage is back.
        let is_missing = found.positions.is_empty() && !self.extents.is_empty();
        let grown_in = (is_missing || (found.has_changed && !self.is_final)).then_some(self.store);
        let before = std::mem::take(&mut self.lacking);
        for key in held {
            let mut lack = before.get(&key).copied().unwrap_or_else(|| Lack {
                extent: self.extents.get(&key).copied().unwrap_or(Extent::EMPTY),
                grown_in,
                since: found.boot_epoch,
            });
            let is_end_known = lack.grown_in.is_none() && lack.extent != Extent::EMPTY;
            if !is_end_known && found.incomplete.contains(&key) {
                lack.extent.end = UNKNOWN_END;
            }
            // A storage with data and without an id may be this one, whose label was lost.
            let is_elsewhere =
                found.store.is_some() && lack.grown_in.is_some_and(|store| store != found.store);
            let position = found.position(key);
            let end = lack.extent.end;
            // A replica whose data has all expired may know only its offset.
            let is_shorter = if position.epoch.0 == 0 {
                position.offset < end.offset
            } else {
                position < end
            };
            if is_elsewhere || is_shorter {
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

    /// Ends the lack of each replica that the node no longer holds, or that has been in sync since. `in_sync` returns
    /// `None` for the former, and else the start under which a replica is recorded as in sync.
    pub(super) fn settle(&mut self, in_sync: impl Fn(PartitionKey) -> Option<Option<BootEpoch>>) {
        self.lacking
            .retain(|key, lack| in_sync(*key).is_some_and(|start| start < Some(lack.since)));
        self.extents.retain(|key, _| in_sync(*key).is_some());
    }

    /// Notes the current extents of replicas. `is_final` says that they do not change any more.
    pub(super) fn note(&mut self, extents: impl Iterator<Item = (PartitionKey, Extent)>, is_final: bool) {
        self.is_final = is_final;
        for (key, Extent { acknowledged, end }) in extents {
            // A later leader may replace data that is not acknowledged.
            let extent = Extent::new(acknowledged, if is_final { end } else { acknowledged });
            if extent == Extent::EMPTY || self.lacking.contains_key(&key) {
                self.extents.remove(&key);
            } else {
                self.extents.insert(key, extent);
            }
        }
    }

    /// Replicas that lack data, each with the position up to which that is known to be acknowledged.
    pub(super) fn lacking(&self) -> impl Iterator<Item = (PartitionKey, Position)> {
        self.lacking
            .iter()
            .map(|(key, lack)| (*key, lack.extent.acknowledged))
    }
}

impl Found<'_> {
    fn position(&self, key: PartitionKey) -> Position {
        let at = self.positions.binary_search_by_key(&key, |(key, _)| *key);
        let found = at.ok().and_then(|at| self.positions.get(at));
        found.map_or(Position::EMPTY, |(_, position)| *position)
    }
}

#[cfg(test)]
mod tests;
