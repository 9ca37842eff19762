//! [`KeyUpdates`]: a watch of keys whose updates count against the memory budget while they are sent.
//!
//! The answer of a stalled reader is never polled, so it cannot give an update back later. The memory is therefore
//! reserved before an update is sent. If the caller's share is full, the update is dropped, and read again once the
//! memory is free. A watch that waits like this holds nothing, and ends with `compacted` if it falls behind the history.

use std::sync::Arc;

use rivven_cluster::{
    Kv, KvEntry, KvWatch,
    keys::{KeyRange, KvUpdate, KvWatchError, WatchFrom},
    transport::admission::WatchMemory,
};

use super::{Call, change_texts::ChangeTexts};
use crate::{error::ApiError, pieces::PIECE_BYTES};

/// Memory of an entry or a change in an update, in addition to its key and value.
const ITEM_BYTES: usize = 256;

/// Memory of the pieces of a long text: one that is being written, and those that the connection has queued.
const TEXT_BYTES: usize = 4 * PIECE_BYTES;

/// Memory of the largest update, unless that is a single revision: 1 MiB of keys and values, in 1,024 items.
const UPDATE_BYTES: usize = (1 << 20) + 1_024 * ITEM_BYTES + TEXT_BYTES;

/// Watch of keys for the caller of a request.
pub(super) struct KeyUpdates {
    kv: Kv,
    pub(super) range: KeyRange,
    pub(super) texts: Arc<ChangeTexts>,
    watch: KvWatch,
    /// Memory of the last update.
    memory: WatchMemory,
    /// Bytes to reserve before the next update is read. `None` if the update can be dropped and read again.
    needed_bytes: Option<usize>,
}

impl KeyUpdates {
    pub(super) fn new(call: &Call, range: KeyRange, from: WatchFrom) -> Result<Self, ApiError> {
        let kv = call.kv();
        Ok(Self {
            watch: kv.watch(range.clone(), from)?,
            kv,
            range,
            texts: Arc::clone(&call.change_texts),
            memory: WatchMemory::of_caller(&call.admission, &call.rights),
            needed_bytes: None,
        })
    }

    /// Like [`KvWatch::next`], but changes have no previous entries. The memory of the update stays reserved until the
    /// next call.
    pub(super) async fn next(&mut self) -> Result<KvUpdate, KvWatchError> {
        self.memory.set(0);
        loop {
            if let Some(bytes) = self.needed_bytes {
                self.memory.wait_for(bytes).await;
            }
            let mut update = self.watch.next().await?;
            if let KvUpdate::Changes { events } = &mut update {
                events.iter_mut().for_each(|event| event.previous = None);
                events.shrink_to_fit();
            }
            let bytes = memory_of(&update);
            if self.needed_bytes.is_some() {
                self.memory.set(bytes);
            } else if !self.memory.try_set(bytes) {
                self.go_back_before(&update)?;
                // More changes may have arrived when the memory is free.
                self.needed_bytes = Some(bytes.max(UPDATE_BYTES));
                continue;
            }
            // A watch cannot go back in the middle of its snapshot.
            self.needed_bytes = self.watch.next_revision().is_none().then_some(UPDATE_BYTES);
            return Ok(update);
        }
    }

    /// See [`KvWatch::next_revision`].
    pub(super) fn next_revision(&self) -> Option<u64> {
        self.watch.next_revision()
    }

    /// Ends the watch, and returns the memory of its last update.
    pub(super) fn into_memory(self) -> WatchMemory {
        self.memory
    }

    /// Replaces the watch by one that begins with `update`, which is not a later part of a snapshot.
    fn go_back_before(&mut self, update: &KvUpdate) -> Result<(), KvWatchError> {
        let first = match update {
            KvUpdate::Changes { events } => events.first(),
            _ => None,
        };
        let from = first.map_or(WatchFrom::Current, |event| WatchFrom::Revision(event.revision));
        let watch = self.kv.watch(self.range.clone(), from);
        self.watch = watch.map_err(|_| KvWatchError::Stopped)?;
        Ok(())
    }
}

/// Memory of an update and of its text, in bytes.
fn memory_of(update: &KvUpdate) -> usize {
    let item = |key: &str, entry: Option<&KvEntry>| {
        key.len() + entry.map_or(0, |entry| entry.value.len()) + ITEM_BYTES
    };
    let bytes: usize = match update {
        KvUpdate::Snapshot { entries, .. } => entries.iter().map(|(key, entry)| item(key, Some(entry))).sum(),
        KvUpdate::Changes { events } => events
            .iter()
            .map(|event| item(&event.key, event.entry.as_ref()))
            .sum(),
        _ => 0,
    };
    bytes + bytes.min(TEXT_BYTES)
}
