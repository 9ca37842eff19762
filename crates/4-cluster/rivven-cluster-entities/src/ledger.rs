//! [`Ledger`]: the states of the loaded entities, and the calls that wait until these are stored.
//!
//! A handler begins with the state that the previous one has left, stored or not. So an entity has at most one write in
//! flight, and the calls that end meanwhile share the next. Each write requires that the entity's key and the fence of
//! its shard are as this node has last seen them. If one fails, the entity's *copy* is discarded with all calls that have
//! seen it.
//!
//! The ledger knows neither tasks nor time. `W` stands for a waiting call, and dropping it makes that call begin again.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    mem,
    sync::Arc,
};

use bytes::Bytes;
use rivven_kv::{MAX_TXN_OPS, MAX_VALUE_BYTES};

use crate::receipts::{CallId, Receipt};

/// Bytes of receipts that may wait for one entity. Beyond, its next handler waits for their write.
const MAX_BACKLOG_BYTES: usize = 256 << 10;

/// Most bytes of receipts in one write. They share one key, with the numbers of their shards.
const MAX_PAGE_BYTES: usize = MAX_VALUE_BYTES - (4 << 10);

/// Longest answer that a receipt holds.
pub(crate) const MAX_ANSWER_BYTES: usize = 512 << 10;

// Otherwise the receipts of one entity might fit into no write. The rest is for the texts of errors.
const _: () = assert!(MAX_BACKLOG_BYTES + MAX_ANSWER_BYTES + (64 << 10) <= MAX_PAGE_BYTES);

/// Most bytes of keys and states in one write, which leaves room for the receipts in a command.
const MAX_STATE_BYTES: usize = 2 << 20;

/// Most writes in flight. Only one of them may have been sent before it was full.
const MAX_WRITES: usize = 8;

/// Entity's state, as a handler finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Latest {
    /// Number of the copy. No other copy in this ledger has it.
    pub(crate) copy: u64,
    /// JSON, or `None` if the entity does not exist.
    pub(crate) state: Option<Bytes>,
}

/// Effect of a call on its entity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    None,
    Put(Bytes),
    Delete,
}

/// Shard, with the revision at which this node has claimed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fence {
    pub(crate) shard: u32,
    pub(crate) revision: u64,
}

/// Part of a write that belongs to one entity.
#[derive(Debug)]
pub(crate) struct Item<W> {
    pub(crate) key: Arc<str>,
    pub(crate) fence: Fence,
    /// Revision that the key must have; 0 if it must not exist.
    pub(crate) revision: u64,
    pub(crate) change: Change,
    pub(crate) receipts: Vec<Receipt>,
    pub(crate) calls: Vec<W>,
    copy: u64,
}

/// Copy of one entity.
#[derive(Debug)]
struct Record<W> {
    latest: Latest,
    fence: Fence,
    /// Revision of the key after the last write that is known to have succeeded.
    revision: u64,
    next: Backlog<W>,
    /// Calls with a receipt in the write in flight; `None` without such a write.
    writing: Option<Vec<CallId>>,
}

/// Calls of one entity that have ended since its last write began.
#[derive(Debug)]
struct Backlog<W> {
    is_changed: bool,
    receipts: Vec<Receipt>,
    receipt_bytes: usize,
    calls: Vec<W>,
}

impl<W> Default for Backlog<W> {
    fn default() -> Self {
        Self {
            is_changed: false,
            receipts: Vec::new(),
            receipt_bytes: 0,
            calls: Vec::new(),
        }
    }
}

/// Copies of the entities of one type on one node.
#[derive(Debug)]
pub(crate) struct Ledger<W> {
    /// Revision of this node's claim, for each shard that has a valid one.
    fences: BTreeMap<u32, u64>,
    records: HashMap<Arc<str>, Record<W>>,
    /// Copies with a backlog and without a write in flight, in the order of their turn.
    ready: VecDeque<(Arc<str>, u64)>,
    copies: u64,
    writes: usize,
}

impl<W> Default for Ledger<W> {
    fn default() -> Self {
        Self {
            fences: BTreeMap::new(),
            records: HashMap::new(),
            ready: VecDeque::new(),
            copies: 0,
            writes: 0,
        }
    }
}

impl<W> Ledger<W> {
    /// Records a claim, after its receipts were loaded.
    pub(crate) fn claim(&mut self, fence: Fence) {
        self.release(fence.shard);
        self.fences.insert(fence.shard, fence.revision);
    }

    /// Ends the claim of `shard`, and discards its copies.
    pub(crate) fn release(&mut self, shard: u32) {
        if self.fences.remove(&shard).is_some() {
            self.records.retain(|_, record| record.fence.shard != shard);
        }
    }

    /// Ends a claim that may be outdated, unless its shard was claimed again since.
    pub(crate) fn distrust(&mut self, fence: Fence) {
        if self.fence(fence.shard) == Some(fence) {
            self.release(fence.shard);
        }
    }

    /// Adds the copy of an entity that was read after the claim `fence`, unless that claim has ended.
    pub(crate) fn load(&mut self, key: &Arc<str>, fence: Fence, revision: u64, state: Option<Bytes>) {
        if self.fence(fence.shard) != Some(fence) {
            return;
        }
        self.copies += 1;
        let copy = self.copies;
        let record = Record {
            latest: Latest { copy, state },
            fence,
            revision,
            next: Backlog::default(),
            writing: None,
        };
        self.records.insert(Arc::clone(key), record);
    }

    /// Drops the copy of an entity. Returns `false` if it stays, because calls wait for its write.
    pub(crate) fn unload(&mut self, key: &str) -> bool {
        let is_busy = |record: &Record<W>| record.writing.is_some() || !record.next.calls.is_empty();
        if self.records.get(key).is_some_and(is_busy) {
            return false;
        }
        self.records.remove(key);
        true
    }

    /// Adds a call that has ended to the next write of its entity. Drops `call` if its `copy` was discarded meanwhile.
    ///
    /// Returns whether the backlog is full. The next handler must then wait until `call` is answered.
    pub(crate) fn stage(
        &mut self,
        (key, copy): (&Arc<str>, u64),
        change: Change,
        receipt: Option<Receipt>,
        call: W,
    ) -> bool {
        let record = self.records.get_mut(&**key);
        let Some(record) = record.filter(|record| record.latest.copy == copy) else {
            return false;
        };
        let next = &mut record.next;
        if next.calls.is_empty() && record.writing.is_none() {
            self.ready.push_back((Arc::clone(key), copy));
        }
        next.is_changed |= change != Change::None;
        match change {
            Change::None => {}
            Change::Put(state) => record.latest.state = Some(state),
            Change::Delete => record.latest.state = None,
        }
        next.receipt_bytes += receipt.as_ref().map_or(0, Receipt::stored_bytes);
        next.receipts.extend(receipt);
        next.calls.push(call);
        next.receipt_bytes > MAX_BACKLOG_BYTES
    }

    /// Next write to send. Its items come back through [`Self::commit`] or [`Self::discard`], and
    /// [`Self::end_write`] follows.
    ///
    /// While a write is in flight, only a full one is sent. So the busier a node is, the more entities share a write.
    pub(crate) fn poll_write(&mut self) -> Option<Vec<Item<W>>> {
        let (count, is_full) = self.measure_write();
        let may_send = self.writes == 0 || (is_full && self.writes < MAX_WRITES);
        if !may_send {
            return None;
        }
        let mut items = Vec::with_capacity(count);
        for (key, copy) in self.ready.drain(..count) {
            let record = self.records.get_mut(&key);
            let record = record.filter(|record| record.latest.copy == copy);
            items.extend(record.map(|record| record.begin_write(key)));
        }
        if items.is_empty() {
            return None;
        }
        self.writes += 1;
        Some(items)
    }

    /// Records that `item` was stored at `revision`, or confirmed if it changes nothing. Returns the calls to answer.
    pub(crate) fn commit(&mut self, item: Item<W>, revision: u64) -> Vec<W> {
        let record = self.records.get_mut(&item.key);
        if let Some(record) = record.filter(|record| record.latest.copy == item.copy) {
            record.writing = None;
            record.revision = match item.change {
                Change::None => item.revision,
                Change::Put(_) => revision,
                Change::Delete => 0,
            };
            if !record.next.calls.is_empty() {
                self.ready.push_back((item.key, item.copy));
            }
        }
        item.calls
    }

    /// Discards the copy of `item`, which may not have been stored. Returns the calls of `item`, and drops later ones.
    pub(crate) fn discard(&mut self, item: Item<W>) -> Vec<W> {
        let latest = self.records.get(&item.key).map(|record| record.latest.copy);
        if latest == Some(item.copy) {
            self.records.remove(&item.key);
        }
        item.calls
    }

    /// Returns the memory of copies that were dropped.
    pub(crate) fn shrink(&mut self) {
        if 8 * self.records.len() < self.records.capacity() {
            self.records.shrink_to_fit();
        }
    }

    /// Makes room for another write.
    pub(crate) const fn end_write(&mut self) {
        self.writes = self.writes.saturating_sub(1);
    }

    /// Valid claim of `shard`.
    pub(crate) fn fence(&self, shard: u32) -> Option<Fence> {
        let revision = *self.fences.get(&shard)?;
        Some(Fence { shard, revision })
    }

    /// State of a loaded entity, and whether the call `id` has ended on that copy, but is not stored yet.
    pub(crate) fn latest(&self, key: &str, id: CallId) -> Option<(Latest, bool)> {
        let record = self.records.get(key)?;
        let is_writing = record.writing.as_ref().is_some_and(|ids| ids.contains(&id));
        let is_staged = record.next.receipts.iter().any(|receipt| receipt.id == id);
        Some((record.latest.clone(), is_writing || is_staged))
    }

    /// Whether [`Self::poll_write`] may have a write. It spares the writer a wake-up for each call.
    pub(crate) fn may_have_write(&self) -> bool {
        match self.writes {
            0 => !self.ready.is_empty(),
            writes => writes < MAX_WRITES && self.ready.len() >= MAX_TXN_OPS,
        }
    }

    /// Number of entries of `ready` that fit into one write, and whether more are left.
    fn measure_write(&self) -> (usize, bool) {
        let mut shards = BTreeSet::new();
        let mut entities = 0;
        let mut receipt_bytes = 0;
        let mut state_bytes = 0;
        for (index, (key, copy)) in self.ready.iter().enumerate() {
            let record = self.records.get(key);
            let Some(record) = record.filter(|record| record.latest.copy == *copy) else {
                continue;
            };
            shards.insert(record.fence.shard);
            entities += 1;
            receipt_bytes += record.next.receipt_bytes;
            state_bytes += 2 * key.len() + record.latest.state.as_ref().map_or(0, Bytes::len);
            // Each entity and each shard has a comparison. The operations are fewer.
            let fits = entities + shards.len() <= MAX_TXN_OPS
                && receipt_bytes <= MAX_PAGE_BYTES
                && state_bytes <= MAX_STATE_BYTES;
            if !fits && entities > 1 {
                return (index, true);
            }
        }
        (self.ready.len(), false)
    }
}

impl<W> Record<W> {
    fn begin_write(&mut self, key: Arc<str>) -> Item<W> {
        let next = mem::take(&mut self.next);
        self.writing = Some(next.receipts.iter().map(|receipt| receipt.id).collect());
        let change = match (next.is_changed, &self.latest.state) {
            (false, _) => Change::None,
            (true, Some(state)) => Change::Put(state.clone()),
            (true, None) => Change::Delete,
        };
        Item {
            key,
            fence: self.fence,
            revision: self.revision,
            change,
            receipts: next.receipts,
            calls: next.calls,
            copy: self.latest.copy,
        }
    }
}
