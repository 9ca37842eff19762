//! [`CallNumbers`]: the ids and the mark that one node or client gives its calls of entities.

use std::{
    hash::{BuildHasher as _, Hasher as _, RandomState},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rivven_types::internal::lock;
use tokio::time::Instant;

/// Age up to which a mark is used. A repeat is recognised only while the owner has all receipts since the mark.
const MARK_AGE: Duration = Duration::from_secs(2);

/// Numbers of one node or client. They belong to its keys, because a revision means nothing in another cluster.
#[derive(Debug)]
pub(crate) struct CallNumbers {
    origin: u64,
    calls: AtomicU64,
    mark: Mutex<Option<(u64, Instant)>>,
}

impl Default for CallNumbers {
    fn default() -> Self {
        Self {
            origin: RandomState::new().build_hasher().finish(),
            calls: AtomicU64::new(0),
            mark: Mutex::default(),
        }
    }
}

impl CallNumbers {
    /// Id that no other call has.
    pub(crate) fn next_id(&self) -> [u8; 16] {
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        (u128::from(self.origin) << 64 | u128::from(number)).to_le_bytes()
    }

    /// Notes that the cluster has reached `revision`. The last one counts, because the highest would stay wrong after a
    /// rollback of all disks.
    pub(crate) fn observe(&self, revision: u64) {
        *lock(&self.mark) = Some((revision, Instant::now()));
    }

    /// Revision that a node has named within [`MARK_AGE`].
    pub(crate) fn recent_mark(&self) -> Option<u64> {
        let (revision, heard) = (*lock(&self.mark))?;
        (heard.elapsed() < MARK_AGE).then_some(revision)
    }
}
