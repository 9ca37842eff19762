//! Limits of concurrent work, separate for each key.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use rivven_types::internal::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One semaphore for each key in use.
#[derive(Debug)]
pub struct KeyedLimits<K>(Mutex<BTreeMap<K, Arc<Semaphore>>>);

impl<K> Default for KeyedLimits<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord> KeyedLimits<K> {
    /// Semaphore of `key`, created with `limit` permits.
    pub(crate) fn of(&self, key: K, limit: usize) -> Arc<Semaphore> {
        let mut semaphores = lock(&self.0);
        // Removes those without users. Each permit and each waiting task holds a clone.
        semaphores.retain(|known, semaphore| *known == key || Arc::strong_count(semaphore) > 1);
        let semaphore = semaphores.entry(key);
        Arc::clone(semaphore.or_insert_with(|| Arc::new(Semaphore::new(limit))))
    }

    /// Permit for `key`, if fewer than `limit` are in use.
    pub fn try_acquire(&self, key: K, limit: usize) -> Option<OwnedSemaphorePermit> {
        self.of(key, limit).try_acquire_owned().ok()
    }
}
