//! [`MapMemory`]: counts the partition map that a watch of assignments holds against the memory budget.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
};

use rivven_cluster::{
    identity::Rights,
    topics::{AssignmentWatch, PartitionMap},
    transport::admission::{Admission, WatchMemory},
};
use rivven_types::internal::lock;

/// Memory of a topic in a partition map, without its partitions.
const TOPIC_BYTES: usize = 640;

/// Memory of a partition in a partition map.
const PARTITION_BYTES: usize = 128;

/// Reservations for partition maps, by caller and generation. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct MapReservations(Arc<Mutex<Reserved>>);

type Reserved = BTreeMap<(String, u64), Weak<WatchMemory>>;

/// Memory of the map that a watch holds while it waits for its reader.
///
/// The cluster may replace the whole map meanwhile, so the whole map counts. The watches of a caller that hold the same
/// map share one reservation.
pub(super) struct MapMemory {
    reservations: MapReservations,
    caller: String,
    /// Memory that is not shared yet.
    own: WatchMemory,
    held: Option<Arc<WatchMemory>>,
}

impl MapMemory {
    /// Creates the memory of a watch of the caller with `rights`.
    pub(super) fn new(reservations: &MapReservations, admission: &Admission, rights: &Rights) -> Self {
        Self {
            reservations: reservations.clone(),
            caller: rights.name().to_owned(),
            own: WatchMemory::of_caller(admission, rights),
            held: None,
        }
    }

    pub(super) fn release(&mut self) {
        self.held = None;
    }

    /// Reserves the memory of `map`, if the caller's share of the budget allows that now.
    pub(super) fn try_hold(&mut self, map: &PartitionMap) -> bool {
        let key = (self.caller.clone(), map.generation());
        let mut reserved = lock(&self.reservations.0);
        self.held = reserved.get(&key).and_then(Weak::upgrade);
        if self.held.is_none() && self.own.try_set(map_bytes(map)) {
            let memory = self.held.insert(Arc::new(self.own.take()));
            reserved.retain(|_, memory| memory.strong_count() > 0);
            reserved.insert(key, Arc::downgrade(memory));
        }
        self.own.set(0);
        self.held.is_some()
    }

    /// Waits until the memory of the current map is reserved, and returns the map. Holds no map meanwhile.
    pub(super) async fn hold_current(&mut self, assignments: &AssignmentWatch) -> PartitionMap {
        loop {
            let map = assignments.current();
            if self.try_hold(&map) {
                return map;
            }
            let bytes = map_bytes(&map);
            drop(map);
            self.own.wait_for(bytes).await;
        }
    }
}

fn map_bytes(map: &PartitionMap) -> usize {
    map.topic_count() * TOPIC_BYTES + map.partition_count() * PARTITION_BYTES
}
