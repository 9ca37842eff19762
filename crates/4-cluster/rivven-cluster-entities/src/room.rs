//! [`Room`]: keeps entities within the cluster's limits on keys and memory.
//!
//! The store exempts the nodes' own keys from these limits, and would refuse a write with all its entities. So each call that
//! adds bytes is checked here, against what this node has applied and what it has in flight.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use rivven_cluster_metadata::published::Published;
use rivven_types::{Explanation, codes};

/// Memory of a key without its name and its value.
const KEY_BYTES: usize = 256;

/// Most memory for the receipts of one type, and their largest part of the state that the voters can hold.
const MAX_RECEIPT_BYTES: usize = 16 << 20;
const RECEIPT_DIVISOR: u64 = 16;

/// Room that the cluster has for entities.
pub(crate) struct Room {
    published: Arc<Published>,
    /// The settings `total-keys` and `total-bytes`.
    max_keys: AtomicU64,
    max_bytes: AtomicU64,
    /// Growth by the calls that wait for their write.
    keys_in_flight: AtomicU64,
    bytes_in_flight: AtomicU64,
}

/// Growth that counts as in flight until this is dropped.
pub(crate) struct Reserved<'a> {
    room: &'a Room,
    keys: u64,
    bytes: u64,
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.room.keys_in_flight.fetch_sub(self.keys, Ordering::Relaxed);
        self.room.bytes_in_flight.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Room {
    pub(crate) fn new(published: Arc<Published>) -> Self {
        let room = Self {
            published,
            max_keys: AtomicU64::new(0),
            max_bytes: AtomicU64::new(0),
            keys_in_flight: AtomicU64::new(0),
            bytes_in_flight: AtomicU64::new(0),
        };
        room.read_settings();
        room
    }

    /// Takes over the cluster's settings, which are too costly to parse for each call.
    pub(crate) fn read_settings(&self) {
        let quotas = self.published.read(|state| state.map().effective().quotas());
        self.max_keys.store(quotas.total_keys, Ordering::Relaxed);
        self.max_bytes.store(quotas.total_bytes, Ordering::Relaxed);
    }

    /// Reserves room for `key` to grow from the length `before`, which is `None` for a new key, to `after`.
    pub(crate) fn reserve(
        &self,
        key: &str,
        before: Option<usize>,
        after: usize,
    ) -> Result<Option<Reserved<'_>>, Explanation> {
        let bytes = match before {
            Some(before) if after <= before => return Ok(None),
            Some(before) => after - before,
            None => KEY_BYTES + key.len() + after,
        };
        let reserved = Reserved {
            room: self,
            keys: u64::from(before.is_none()),
            bytes: bytes as u64,
        };
        let keys = reserved.keys + self.keys_in_flight.fetch_add(reserved.keys, Ordering::Relaxed);
        let bytes = reserved.bytes + self.bytes_in_flight.fetch_add(reserved.bytes, Ordering::Relaxed);
        self.check(before.is_none().then_some(keys), bytes)?;
        Ok(Some(reserved))
    }

    /// Memory that the receipts of one type may take on this node.
    pub(crate) fn for_receipts(&self) -> usize {
        let limits = self.published.memory();
        let part = limits
            .smallest()
            .map(|(_, limit)| limit.capacity / RECEIPT_DIVISOR);
        let part = part.and_then(|part| usize::try_from(part).ok());
        part.map_or(MAX_RECEIPT_BYTES, |part| part.min(MAX_RECEIPT_BYTES))
    }

    fn check(&self, new_keys: Option<u64>, new_bytes: u64) -> Result<(), Explanation> {
        let used = self.published.kv_use();
        let max_keys = self.max_keys.load(Ordering::Relaxed);
        if new_keys.is_some_and(|keys| used.keys + keys > max_keys) {
            let cause = format_args!(
                "the cluster has {} keys, and entities may fill it up to {max_keys}",
                used.keys
            );
            let remedy = "delete some, or ask an operator to raise `total-keys`";
            return Err(Explanation::new(codes::TOO_MANY_KEYS, cause).with_remedy(remedy));
        }
        let max_bytes = self.max_bytes.load(Ordering::Relaxed);
        if used.bytes + new_bytes > max_bytes {
            let cause = format_args!(
                "the cluster has {} bytes, and entities may fill it up to {max_bytes}",
                used.bytes
            );
            let remedy = "delete entities or keys, or ask an operator to raise `total-bytes`";
            return Err(Explanation::new(codes::STATE_FULL, cause).with_remedy(remedy));
        }
        let limits = self.published.memory();
        match limits.smallest() {
            Some((node, limit)) if self.published.memory_needed() + new_bytes > limit.capacity => {
                let remedy = format_args!(
                    "delete entities or keys, or ask an operator to give node {node} more memory"
                );
                Err(Explanation::new(codes::MEMORY_FULL, limit.describe(node)).with_remedy(remedy))
            }
            _ => Ok(()),
        }
    }
}
