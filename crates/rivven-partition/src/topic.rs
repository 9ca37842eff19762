//! Topics and the topic table, in chunks that the state shares with its snapshots and readers.

pub(crate) mod name;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rivven_hashring::TopicKey;
use rivven_settings::{MAX_REPLICATION_FACTOR, Settings};
use serde::{Deserialize, Serialize};

use self::name::TopicName;
use crate::{MAX_PARTITIONS_PER_TOPIC, PartitionError, TopicId, cell::Cell, ids::PartitionKey};

/// Number of partitions that are copied together if one changes while a reader holds them.
const CHUNK: usize = 256;

/// Number of topics, as pointers, that are copied together if one changes while a reader holds them.
const PAGE: u64 = 128;

/// Topic without its partitions; [`TopicRef`](crate::TopicRef) gives access to those.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Topic id.
    pub id: TopicId,
    /// Topic name.
    pub name: TopicName,
    /// Replicas per partition.
    pub replication_factor: u16,
    /// Whether partitions may have fewer replicas while the cluster has too few nodes.
    pub allow_fewer_replicas: bool,
    /// Log index of the command that created it.
    pub created: u64,
    /// Explicit settings of this topic.
    pub settings: Settings,
    pub(crate) cells: Cells,
}

impl Topic {
    /// Number of partitions.
    #[must_use]
    pub fn partition_count(&self) -> u32 {
        u32::try_from(self.cells.len()).unwrap_or(u32::MAX)
    }

    /// Whether the partitions are shards: each has an owner and no data. See
    /// [`PartitionMap::shard_sets`](crate::PartitionMap::shard_sets).
    #[must_use]
    pub fn is_shard_set(&self) -> bool {
        self.settings.has_shards()
    }
}

/// Partitions of a topic, indexed by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Cells {
    /// Chunks of partitions; all but the last are full.
    chunks: Vec<Arc<Vec<Cell>>>,
}

impl Cells {
    pub(crate) fn len(&self) -> usize {
        let last = self.chunks.last().map_or(0, |chunk| chunk.len());
        self.chunks.len().saturating_sub(1) * CHUNK + last
    }

    /// Whether all chunks but the last are full and none is empty, as commands leave them.
    pub(crate) fn is_sound(&self) -> bool {
        let full = self.chunks.iter().rev().skip(1).all(|chunk| chunk.len() == CHUNK);
        full && self
            .chunks
            .last()
            .is_none_or(|chunk| (1..=CHUNK).contains(&chunk.len()))
    }

    pub(crate) fn get(&self, partition: u32) -> Option<&Cell> {
        let at = usize::try_from(partition).ok()?;
        self.chunks.get(at / CHUNK)?.get(at % CHUNK)
    }

    pub(crate) fn get_mut(&mut self, partition: u32) -> Option<&mut Cell> {
        let at = usize::try_from(partition).ok()?;
        Arc::make_mut(self.chunks.get_mut(at / CHUNK)?).get_mut(at % CHUNK)
    }

    /// Replaces the partitions that `which` selects. Unlike [`Self::get_mut`], it does not clone them first.
    pub(crate) fn rewrite(
        &mut self,
        which: impl Fn(&Cell) -> bool,
        mut next: impl FnMut(u32, &Cell) -> Cell,
    ) {
        for (first, chunk) in (0..).step_by(CHUNK).zip(&mut self.chunks) {
            if chunk.iter().any(&which) {
                let mut cells = Vec::with_capacity(chunk.len());
                for (at, cell) in (first..).zip(chunk.iter()) {
                    cells.push(if which(cell) { next(at, cell) } else { cell.clone() });
                }
                *chunk = Arc::new(cells);
            }
        }
    }

    pub(crate) fn push(&mut self, cell: Cell) {
        match self.chunks.last_mut().filter(|chunk| chunk.len() < CHUNK) {
            Some(chunk) => Arc::make_mut(chunk).push(cell),
            None => self.chunks.push(Arc::new(vec![cell])),
        }
    }

    pub(crate) fn shrink(&mut self) {
        self.chunks.shrink_to_fit();
        if let Some(chunk) = self.chunks.last_mut() {
            Arc::make_mut(chunk).shrink_to_fit();
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Cell> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    pub(crate) fn heap_size(&self) -> usize {
        let cells = self.iter().map(Cell::heap_size).sum::<usize>();
        let chunks = self.chunks.iter().map(|chunk| {
            // Two reference counts of the `Arc`, and the `Vec` header.
            chunk.capacity() * size_of::<Cell>() + size_of::<Vec<Cell>>() + 16
        });
        cells + chunks.sum::<usize>() + self.chunks.capacity() * size_of::<Arc<Vec<Cell>>>()
    }
}

/// Topics by id and by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Topics {
    pages: BTreeMap<u64, Arc<Page>>,
    names: Directory,
    /// Topics that are sets of shards.
    shard_sets: BTreeSet<TopicId>,
    len: usize,
}

type Page = BTreeMap<TopicId, Arc<Topic>>;

impl Topics {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, id: TopicId) -> Option<&Topic> {
        self.pages.get(&(id.0 / PAGE))?.get(&id).map(|topic| &**topic)
    }

    pub(crate) fn get_mut(&mut self, id: TopicId) -> Option<&mut Topic> {
        let page = self.pages.get_mut(&(id.0 / PAGE))?;
        Arc::make_mut(page).get_mut(&id).map(Arc::make_mut)
    }

    pub(crate) fn by_name(&self, name: &str) -> Option<&Topic> {
        self.names
            .candidates(hash(name))
            .filter_map(|id| self.get(id))
            .find(|topic| *topic.name == *name)
    }

    pub(crate) fn cell(&self, key: PartitionKey) -> Option<&Cell> {
        self.get(key.topic())?.cells.get(key.partition())
    }

    pub(crate) fn cell_mut(&mut self, key: PartitionKey) -> Option<&mut Cell> {
        self.get_mut(key.topic())?.cells.get_mut(key.partition())
    }

    /// Cursor for looking up many partitions in order, which finds each topic only once.
    pub(crate) const fn cursor(&self) -> Cursor<'_> {
        Cursor {
            topics: self,
            last: None,
        }
    }

    /// Adds a topic with a new id and name.
    pub(crate) fn insert(&mut self, topic: Topic) {
        self.names.insert(hash(&topic.name), topic.id);
        self.shard_sets.extend(topic.is_shard_set().then_some(topic.id));
        let page = self.pages.entry(topic.id.0 / PAGE).or_default();
        Arc::make_mut(page).insert(topic.id, Arc::new(topic));
        self.len += 1;
    }

    pub(crate) fn remove(&mut self, id: TopicId) -> Option<Arc<Topic>> {
        let page = self.pages.get_mut(&(id.0 / PAGE))?;
        let topic = Arc::make_mut(page).remove(&id)?;
        if page.is_empty() {
            self.pages.remove(&(id.0 / PAGE));
        }
        self.names.remove(hash(&topic.name), id);
        self.shard_sets.remove(&id);
        self.len -= 1;
        Some(topic)
    }

    /// Topics in order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Topic> {
        self.pages
            .values()
            .flat_map(|page| page.values().map(|topic| &**topic))
    }

    pub(crate) fn is_shard_set(&self, id: TopicId) -> bool {
        self.shard_sets.contains(&id)
    }

    /// Sets of shards, in order of their ids.
    pub(crate) fn shard_sets(&self) -> impl Iterator<Item = &Topic> {
        self.shard_sets.iter().filter_map(|id| self.get(*id))
    }

    /// Topics that are no sets of shards, in order of their ids.
    pub(crate) fn replicated(&self) -> impl Iterator<Item = &Topic> {
        self.iter().filter(|topic| !self.is_shard_set(topic.id))
    }

    /// Like [`Self::cells`], without shards.
    pub(crate) fn replicated_cells(&self) -> impl Iterator<Item = (PartitionKey, &Cell)> {
        self.cells().filter(|(key, _)| !self.is_shard_set(key.topic()))
    }

    /// All partitions in the order of batches.
    pub(crate) fn cells(&self) -> impl Iterator<Item = (PartitionKey, &Cell)> {
        self.iter().flat_map(|topic| {
            let cells = (0..).zip(topic.cells.iter());
            cells.filter_map(|(at, cell)| Some((PartitionKey::new(topic.id, at)?, cell)))
        })
    }

    pub(crate) fn heap_size(&self) -> usize {
        // A map entry takes about 1.5 times its own size.
        let topics = self.iter().map(|topic| {
            let entry = (size_of::<TopicId>() + size_of::<Arc<Topic>>()) * 3 / 2;
            size_of::<Topic>() + 16 + entry + topic.name.len() + 16 + topic.cells.heap_size()
        });
        topics.sum::<usize>() + self.names.heap_size()
    }
}

/// Looks up partitions and caches the topic of the last one.
#[derive(Clone, Copy)]
pub(crate) struct Cursor<'a> {
    topics: &'a Topics,
    last: Option<&'a Topic>,
}

impl<'a> Cursor<'a> {
    pub(crate) fn cell(&mut self, key: PartitionKey) -> Option<&'a Cell> {
        let topic = match self.last.filter(|topic| topic.id == key.topic()) {
            Some(topic) => topic,
            None => self.topics.get(key.topic())?,
        };
        self.last = Some(topic);
        topic.cells.get(key.partition())
    }
}

impl PartialEq for Topics {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.pages == other.pages
    }
}

impl Eq for Topics {}

fn hash(name: &str) -> u64 {
    TopicKey::new(name).partition(0).0
}

/// Topic ids by the hash of their names: open addressing, in shards that are copied individually.
#[derive(Clone, Debug)]
struct Directory {
    shards: Vec<Arc<Shard>>,
}

/// Number of shards; a power of two.
const SHARDS: usize = 64;

impl Default for Directory {
    fn default() -> Self {
        Self {
            shards: vec![Arc::default(); SHARDS],
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Shard {
    /// Hash and topic id. The length is a power of two, and at most half of the buckets are occupied.
    buckets: Vec<Option<(u64, TopicId)>>,
    len: usize,
}

impl Directory {
    const fn shard(hash: u64) -> usize {
        (hash >> 58) as usize
    }

    /// Topics whose names have this hash, rarely more than one.
    fn candidates(&self, hash: u64) -> impl Iterator<Item = TopicId> {
        let shard = self.shards.get(Self::shard(hash));
        shard.into_iter().flat_map(move |shard| shard.candidates(hash))
    }

    fn insert(&mut self, hash: u64, id: TopicId) {
        if let Some(shard) = self.shards.get_mut(Self::shard(hash)) {
            Arc::make_mut(shard).insert(hash, id);
        }
    }

    fn remove(&mut self, hash: u64, id: TopicId) {
        if let Some(shard) = self.shards.get_mut(Self::shard(hash)) {
            Arc::make_mut(shard).remove((hash, id));
        }
    }

    fn heap_size(&self) -> usize {
        let buckets = self.shards.iter().map(|shard| shard.buckets.capacity());
        buckets.sum::<usize>() * size_of::<Option<(u64, TopicId)>>() + SHARDS * (size_of::<Shard>() + 24)
    }
}

impl Shard {
    fn home(&self, hash: u64) -> usize {
        let mask = self.buckets.len().saturating_sub(1) as u64;
        usize::try_from(hash & mask).unwrap_or(0)
    }

    fn candidates(&self, hash: u64) -> impl Iterator<Item = TopicId> {
        let (tail, head) = self.buckets.split_at(self.home(hash).min(self.buckets.len()));
        let run = head.iter().chain(tail).map_while(|bucket| *bucket);
        run.filter(move |(other, _)| *other == hash).map(|(_, id)| id)
    }

    fn insert(&mut self, hash: u64, id: TopicId) {
        if self.len * 2 >= self.buckets.len() {
            self.rebuild((self.buckets.len() * 2).max(4), None);
        }
        let home = self.home(hash);
        let (head, tail) = self.buckets.split_at_mut(home);
        if let Some(free) = tail.iter_mut().chain(head).find(|bucket| bucket.is_none()) {
            *free = Some((hash, id));
            self.len += 1;
        }
    }

    /// Open addressing would require moving later entries up; removals are rare, so the shard is rebuilt.
    fn remove(&mut self, entry: (u64, TopicId)) {
        self.rebuild(self.buckets.len(), Some(entry));
    }

    fn rebuild(&mut self, buckets: usize, without: Option<(u64, TopicId)>) {
        let old = std::mem::replace(&mut self.buckets, vec![None; buckets]);
        self.len = 0;
        for entry in old.into_iter().flatten() {
            if Some(entry) != without {
                let home = self.home(entry.0);
                let (head, tail) = self.buckets.split_at_mut(home);
                if let Some(free) = tail.iter_mut().chain(head).find(|bucket| bucket.is_none()) {
                    *free = Some(entry);
                    self.len += 1;
                }
            }
        }
    }
}

/// Validates the number of partitions of a topic and its replication factor.
pub(crate) fn check_counts(partitions: usize, replication_factor: u16) -> Result<(), PartitionError> {
    let most = usize::try_from(MAX_PARTITIONS_PER_TOPIC).unwrap_or(usize::MAX);
    if !(1..=most).contains(&partitions) {
        return Err(PartitionError::InvalidPartitionCount { partitions });
    }
    if !(1..=MAX_REPLICATION_FACTOR).contains(&replication_factor) {
        return Err(PartitionError::InvalidReplicationFactor { replication_factor });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_equal_hashes_are_told_apart_and_runs_survive_removals() {
        let mut shard = Shard::default();
        for id in 0..40 {
            // Ten topics per hash, and all hashes map to the same bucket.
            shard.insert((id % 4) << 32, TopicId(id));
        }
        shard.remove((1 << 32, TopicId(5)));
        for hash in 0..4 {
            let found: Vec<u64> = shard.candidates(hash << 32).map(|id| id.0).collect();
            let expected: Vec<u64> = (0..40).filter(|id| id % 4 == hash && *id != 5).collect();
            let mut sorted = found;
            sorted.sort_unstable();
            assert_eq!(sorted, expected);
        }
        assert_eq!(shard.candidates(9).count(), 0);
        assert_eq!(Shard::default().candidates(9).count(), 0);
    }
}
