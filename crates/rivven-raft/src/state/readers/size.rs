//! Estimates the memory that a change of a key occupies while it waits to be read.

use rivven_kv::{KvEntry, KvEvent};

/// Bytes counted for a change in addition to its key and values.
const EVENT_OVERHEAD_BYTES: usize = 160;

/// Memory that a change holds, in bytes.
pub(crate) fn event_bytes(event: &KvEvent) -> usize {
    let value = |entry: &Option<KvEntry>| entry.as_ref().map_or(0, |entry| entry.value.len());
    event.key.len() + value(&event.entry) + value(&event.previous) + EVENT_OVERHEAD_BYTES
}

/// Memory of a key with its entry, in bytes.
pub(super) const fn entry_bytes(key: &str, entry: &KvEntry) -> usize {
    key.len() + entry.value.len() + EVENT_OVERHEAD_BYTES
}
