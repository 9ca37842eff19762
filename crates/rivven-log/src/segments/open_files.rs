//! [`OpenFiles`]: the bound on the descriptors of a store.

use std::{
    collections::BTreeMap,
    io,
    ops::RangeInclusive,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rivven_cluster::disk::File;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of files that stay open for their next use.
const MAX_CACHED: usize = 256;

/// The cache may use one in this many of the process's file descriptors. Half as many files again may be pinned until
/// their sync. The remaining descriptors are for the Raft log, its snapshots, and connections.
const CACHED_SHARE: usize = 4;

/// Cache of the most recently used files. Files are opened and closed outside the cache's lock, because opening and
/// closing may block.
#[derive(Debug)]
pub(super) struct OpenFiles<K> {
    cache: Mutex<Cache<K>>,
    pins: Arc<Semaphore>,
}

#[derive(Debug)]
struct Cache<K> {
    files: BTreeMap<K, CachedFile>,
    uses: u64,
    capacity: usize,
}

#[derive(Debug)]
struct CachedFile {
    file: Arc<File>,
    /// Value of [`Cache::uses`] at the last use of the file.
    last_use: u64,
}

/// File with unsynced writes. It stays open, because a sync through a new descriptor might not report that the writes
/// have failed.
#[derive(Debug)]
pub(super) struct Pinned {
    pub(super) file: Arc<File>,
    _permit: OwnedSemaphorePermit,
}

impl<K: Copy + Ord> OpenFiles<K> {
    /// Cache for a process that may have `max_open_files`.
    pub(super) fn new(max_open_files: usize) -> Self {
        let capacity = (max_open_files / CACHED_SHARE).clamp(2, MAX_CACHED);
        let cache = Cache {
            files: BTreeMap::new(),
            uses: 0,
            capacity,
        };
        Self {
            cache: Mutex::new(cache),
            pins: Arc::new(Semaphore::new(capacity / 2)),
        }
    }

    pub(super) fn get(&self, key: K, open: impl FnOnce() -> io::Result<File>) -> io::Result<Arc<File>> {
        if let Some(file) = self.cache().touch(key) {
            return Ok(file);
        }
        let file = Arc::new(open()?);
        let evicted = self.cache().insert(key, Arc::clone(&file));
        drop(evicted);
        Ok(file)
    }

    pub(super) fn close(&self, keys: RangeInclusive<K>) {
        let evicted = self.cache().remove(keys);
        drop(evicted);
    }

    /// Open files among `keys`.
    pub(super) fn among(&self, keys: RangeInclusive<K>) -> Vec<(K, Arc<File>)> {
        self.cache()
            .files
            .range(keys)
            .map(|(key, cached)| (*key, Arc::clone(&cached.file)))
            .collect()
    }

    pub(super) fn pin(&self, file: &Arc<File>) -> Option<Pinned> {
        Some(Pinned {
            _permit: Arc::clone(&self.pins).try_acquire_owned().ok()?,
            file: Arc::clone(file),
        })
    }

    fn cache(&self) -> MutexGuard<'_, Cache<K>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Copy + Ord> Cache<K> {
    fn touch(&mut self, key: K) -> Option<Arc<File>> {
        self.uses += 1;
        let cached = self.files.get_mut(&key)?;
        cached.last_use = self.uses;
        Some(Arc::clone(&cached.file))
    }

    /// Adds a file. Returns the file that was replaced or evicted, if any.
    fn insert(&mut self, key: K, file: Arc<File>) -> Option<Arc<File>> {
        let last_use = self.uses;
        let replaced = self.files.insert(key, CachedFile { file, last_use });
        if self.files.len() <= self.capacity {
            return replaced.map(|cached| cached.file);
        }
        let (&oldest, _) = self.files.iter().min_by_key(|(_, cached)| cached.last_use)?;
        self.files.remove(&oldest).map(|cached| cached.file)
    }

    fn remove(&mut self, keys: RangeInclusive<K>) -> Vec<Arc<File>> {
        let keys: Vec<K> = self.files.range(keys).map(|(key, _)| *key).collect();
        let removed = keys.iter().filter_map(|key| self.files.remove(key));
        removed.map(|cached| cached.file).collect()
    }
}
