//! [`Reserve`]: free space that appends leave to others.

use std::{
    io::{self, ErrorKind},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use rivven_cluster::disk::Space;

/// Free bytes for a Raft log on the same disk, and for file systems that need space to free space.
const RESERVE_BYTES: u64 = 64 << 20;

/// Bytes that are appended between two looks at the free space.
const CREDIT_BYTES: u64 = 256 << 10;

/// Bytes that appends leave free on a disk of `size`.
pub(crate) fn reserved(size: u64) -> u64 {
    RESERVE_BYTES.min(size / 4)
}

#[derive(Debug, Default)]
pub(super) struct Reserve {
    credit: AtomicU64,
}

impl Reserve {
    /// Checks that `bytes` fit above the reserve. They do if `space` is unknown.
    pub(super) fn claim(&self, bytes: u64, space: impl FnOnce() -> Option<Space>) -> io::Result<()> {
        let spend = |credit: u64| credit.checked_sub(bytes);
        if self.credit.fetch_update(Relaxed, Relaxed, spend).is_ok() {
            return Ok(());
        }
        let Some(Space { free, size }) = space() else {
            return Ok(());
        };
        let reserve = reserved(size);
        let spare = free.checked_sub(reserve + bytes);
        self.credit.store(spare.unwrap_or(0).min(CREDIT_BYTES), Relaxed);
        spare.map(drop).ok_or_else(|| {
            let message = format!("{free} bytes are free, and appends leave a reserve of {reserve}");
            io::Error::new(ErrorKind::StorageFull, message)
        })
    }
}
