//! [`CallNumbers`]: the ids and the mark that one node or client gives its calls of entities.

use std::{
    hash::{BuildHasher as _, Hasher as _, RandomState},
    sync::atomic::{AtomicU64, Ordering},
};

/// Numbers of one node or client. They belong to its keys, because a revision means nothing in another cluster.
#[derive(Debug)]
pub(crate) struct CallNumbers {
    origin: u64,
    calls: AtomicU64,
    mark: AtomicU64,
}

impl Default for CallNumbers {
    fn default() -> Self {
        Self {
            origin: RandomState::new().build_hasher().finish(),
            calls: AtomicU64::new(0),
            mark: AtomicU64::new(0),
        }
    }
}

impl CallNumbers {
    /// Id that no other call has.
    pub(crate) fn next_id(&self) -> [u8; 16] {
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        (u128::from(self.origin) << 64 | u128::from(number)).to_le_bytes()
    }

    /// Notes that the cluster has reached `revision`.
    pub(crate) fn observe(&self, revision: u64) {
        self.mark.store(revision, Ordering::Relaxed);
    }

    /// Revision that an owner has named last. The highest one would stay wrong after a rollback of all disks.
    pub(crate) fn mark(&self) -> u64 {
        self.mark.load(Ordering::Relaxed)
    }
}
