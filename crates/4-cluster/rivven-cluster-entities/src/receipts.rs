//! [`Receipts`]: the answers of recent calls, by which an owner recognises a repeat.
//!
//! A call has an id, and a *mark*: a revision that the cluster had reached before the call was first sent. So its
//! receipt is stored at a later revision. The receipts of one write form a *page*. A shard's *horizon* is the highest
//! revision of a page that was dropped with one of its receipts.
//!
//! A call without a receipt whose mark has reached the horizon was never applied. For an older mark nobody can tell, and
//! the call is refused. So no call applies twice, whenever pages are dropped: time decides only how late a repeat still
//! gets its answer.

// The fuzzer includes this file by its path, which changes where a module is looked for.
#[cfg(test)]
#[path = "receipts/tests.rs"]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    mem,
};

use bytes::Bytes;
pub(crate) use rivven_cluster_client::entity::wire::CallId;
use rivven_transport::Rejection;
use rivven_types::internal::encoding;
use serde::{Deserialize, Serialize};

/// Seconds for which a page is kept, unless the memory for receipts is full.
const KEPT_SECONDS: u64 = 60;

/// Age in seconds of the oldest mark that a new call may have. The rest of [`KEPT_SECONDS`] is for its repeats.
const FRESH_SECONDS: u64 = 10;

/// Memory of a receipt in the index, and of a page without its contents.
const INDEX_BYTES: usize = 48;
const PAGE_BYTES: usize = 256;

/// Most bytes that a page adds to the texts of a receipt.
const FRAME_BYTES: usize = 32;

/// Most bytes that a receipt keeps of the code of an error, and of its message. The transport sends no more either.
const MAX_TEXT_BYTES: usize = 4 << 10;

/// Result of a handler. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    /// Encoded answer.
    Answer(Bytes),
    /// Error, after which the entity is unchanged.
    Failure { code: String, message: String },
}

impl Verdict {
    pub(crate) fn failure(error: &Rejection) -> Self {
        let shortened = |text: &str| {
            text.split_at(text.floor_char_boundary(MAX_TEXT_BYTES))
                .0
                .to_owned()
        };
        Self::Failure {
            code: shortened(&error.code),
            message: shortened(&error.message),
        }
    }

    pub(crate) fn into_result(self) -> Result<Bytes, Rejection> {
        match self {
            Self::Answer(answer) => Ok(answer),
            Self::Failure { code, message } => Err(Rejection::new(code, message)),
        }
    }
}

/// Record that a call has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) id: CallId,
    pub(crate) verdict: Verdict,
}

impl Receipt {
    /// Upper bound of its length in a page.
    pub(crate) const fn stored_bytes(&self) -> usize {
        FRAME_BYTES
            + match &self.verdict {
                Verdict::Answer(answer) => answer.len(),
                Verdict::Failure { code, message } => code.len() + message.len(),
            }
    }
}

/// Stored form of a page. Variants are appended, never reordered.
#[derive(Debug, Serialize, Deserialize)]
enum Format<R> {
    First { shards: Vec<u32>, receipts: Vec<R> },
}

/// Encodes the receipts of one write, which belong to `shards`.
pub(crate) fn encode_page(shards: Vec<u32>, receipts: Vec<&Receipt>) -> Result<Bytes, encoding::Error> {
    let page = encoding::to_vec(&Format::First { shards, receipts })?;
    Ok(page.into_boxed_slice().into())
}

/// Shards of an encoded page. `None` if this release cannot read it.
fn shards_of(page: &[u8]) -> Option<Vec<u32>> {
    #[derive(Deserialize)]
    enum Start {
        First(Vec<u32>),
    }
    let (Start::First(shards), _) = encoding::take_from_bytes(page).ok()?;
    Some(shards)
}

fn decode_page(page: &[u8]) -> Option<(Vec<u32>, Vec<Receipt>)> {
    let Format::First { shards, receipts } = encoding::from_bytes(page).ok()?;
    Some((shards, receipts))
}

/// Page that is stored under `key` since `revision`.
#[derive(Debug)]
pub(crate) struct StoredPage {
    pub(crate) key: String,
    pub(crate) revision: u64,
    pub(crate) value: Bytes,
}

#[derive(Debug)]
struct Page {
    stored: StoredPage,
    shards: Vec<u32>,
    ids: Vec<CallId>,
}

impl Page {
    const fn memory(&self) -> usize {
        PAGE_BYTES + self.stored.value.len() + self.ids.len() * (INDEX_BYTES + size_of::<CallId>())
    }
}

/// Pages that this node has dropped, and has yet to delete from the store.
#[derive(Debug, Default)]
pub(crate) struct Dropped {
    pub(crate) keys: BTreeSet<String>,
    /// Horizons that must be stored before any of these keys is deleted.
    pub(crate) horizons: BTreeMap<u32, u64>,
    bytes: usize,
}

/// Knowledge of a call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// It has ended like this.
    Ended(Verdict),
    /// It has no receipt, and never had one.
    New,
    /// Its receipt may have been dropped.
    Forgotten,
}

/// Receipts of the entities of one type on one node.
#[derive(Debug)]
pub(crate) struct Receipts {
    /// Pages by their revision.
    pages: BTreeMap<u64, Page>,
    /// Revision of each page and the second of its arrival, in the order of arrival.
    arrivals: VecDeque<(u64, u64)>,
    /// Revision of the page of each call.
    index: HashMap<CallId, u64>,
    horizons: Vec<u64>,
    dropped: Dropped,
    /// Highest revision that this node has seen, and its values in the last seconds.
    revision: u64,
    earlier_revisions: VecDeque<u64>,
    second: u64,
    memory: usize,
    max_memory: usize,
}

impl Receipts {
    pub(crate) fn new(shards: u32, max_memory: usize) -> Self {
        Self {
            pages: BTreeMap::new(),
            arrivals: VecDeque::new(),
            index: HashMap::new(),
            horizons: vec![0; shards as usize],
            dropped: Dropped::default(),
            revision: 0,
            earlier_revisions: VecDeque::new(),
            second: 0,
            memory: 0,
            max_memory,
        }
    }

    /// Notes that the cluster has reached `revision`.
    pub(crate) fn observe(&mut self, revision: u64) {
        self.revision = self.revision.max(revision);
    }

    /// Notes that pages of `shard` up to `revision` are gone.
    pub(crate) fn raise_horizon(&mut self, shard: u32, revision: u64) {
        self.observe(revision);
        if let Some(horizon) = self.horizons.get_mut(shard as usize) {
            *horizon = revision.max(*horizon);
        }
    }

    /// Adds a page that this node has written.
    pub(crate) fn add(&mut self, stored: StoredPage, shards: Vec<u32>, ids: Vec<CallId>) {
        let revision = stored.revision;
        if self.pages.contains_key(&revision) {
            return;
        }
        self.observe(revision);
        self.index.extend(ids.iter().map(|id| (*id, revision)));
        let page = Page { stored, shards, ids };
        self.memory += page.memory();
        self.pages.insert(revision, page);
        self.arrivals.push_back((revision, self.second));
        while self.memory > self.max_memory && self.pages.len() > 1 {
            self.drop_oldest();
        }
    }

    /// Adds a page from the store, if it has receipts of `shard`. An unreadable page counts as dropped.
    pub(crate) fn load(&mut self, shard: u32, stored: StoredPage) {
        let is_known = self.pages.contains_key(&stored.revision) || self.dropped.keys.contains(&stored.key);
        if is_known || shards_of(&stored.value).is_some_and(|shards| !shards.contains(&shard)) {
            return;
        }
        match decode_page(&stored.value) {
            Some((shards, receipts)) => {
                let ids = receipts.iter().map(|receipt| receipt.id).collect();
                self.add(stored, shards, ids);
            }
            None => {
                let all = (0..).take(self.horizons.len());
                self.forget(stored, all);
            }
        }
    }

    /// Lets a second pass, and drops the pages that are old.
    pub(crate) fn tick(&mut self, max_memory: usize) {
        self.max_memory = max_memory;
        self.second += 1;
        self.earlier_revisions.push_back(self.revision);
        if self.earlier_revisions.len() as u64 > FRESH_SECONDS {
            self.earlier_revisions.pop_front();
        }
        while let Some((_, arrived)) = self.arrivals.front()
            && arrived + KEPT_SECONDS < self.second
        {
            self.drop_oldest();
        }
        if 8 * self.index.len() < self.index.capacity() {
            self.index.shrink_to_fit();
        }
    }

    /// Takes the pages to delete. If that fails, they return through [`Self::restore_dropped`].
    pub(crate) fn take_dropped(&mut self) -> Dropped {
        mem::take(&mut self.dropped)
    }

    pub(crate) fn restore_dropped(&mut self, mut dropped: Dropped) {
        self.dropped.keys.append(&mut dropped.keys);
        for (shard, revision) in dropped.horizons {
            self.dropped.raise_horizon(shard, revision);
        }
    }

    /// Whether dropped pages take so much of the store that they should not wait for the next second.
    pub(crate) const fn has_much_to_delete(&self) -> bool {
        self.dropped.bytes > self.max_memory / 4
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Mark that is valid for every shard.
    pub(crate) const fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether a new call with this mark leaves enough time for its repeats.
    pub(crate) fn is_fresh(&self, mark: u64) -> bool {
        self.earlier_revisions
            .front()
            .is_none_or(|oldest| mark >= *oldest)
    }

    /// Looks up the call `id` of an entity in `shard`.
    pub(crate) fn find(&self, shard: u32, id: CallId, mark: u64) -> Known {
        let page = self.index.get(&id).and_then(|revision| self.pages.get(revision));
        let decoded = page.and_then(|page| decode_page(&page.stored.value));
        let receipt = decoded.and_then(|(_, receipts)| receipts.into_iter().find(|receipt| receipt.id == id));
        match (receipt, self.horizons.get(shard as usize)) {
            (Some(receipt), _) => Known::Ended(receipt.verdict),
            (None, Some(horizon)) if mark >= *horizon => Known::New,
            (None, _) => Known::Forgotten,
        }
    }

    fn drop_oldest(&mut self) {
        let oldest = self.arrivals.pop_front();
        let Some(page) = oldest.and_then(|(revision, _)| self.pages.remove(&revision)) else {
            return;
        };
        self.memory -= page.memory();
        for id in &page.ids {
            self.index.remove(id);
        }
        self.forget(page.stored, page.shards.into_iter());
    }

    fn forget(&mut self, page: StoredPage, shards: impl Iterator<Item = u32>) {
        for shard in shards {
            self.raise_horizon(shard, page.revision);
            self.dropped.raise_horizon(shard, page.revision);
        }
        self.dropped.bytes += page.value.len();
        self.dropped.keys.insert(page.key);
    }
}

impl Dropped {
    fn raise_horizon(&mut self, shard: u32, revision: u64) {
        let horizon = self.horizons.entry(shard).or_default();
        *horizon = revision.max(*horizon);
    }
}
