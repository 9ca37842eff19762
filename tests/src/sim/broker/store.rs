//! Segment files that can refuse appends, so that a replica falls behind on a healthy node.

use std::{
    io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use rivven_cluster::TopicId;
use rivven_log::{Batch, LogStore, Retention, SegmentStore, StoredLog};

/// Store or replica whose disk is full while the flag is set.
pub(super) struct Fillable<T>(pub(super) T, pub(super) Arc<AtomicBool>);

impl LogStore for Fillable<SegmentStore> {
    fn dir(&self) -> Option<&std::path::Path> {
        None
    }

    fn list(&self) -> io::Result<Vec<(TopicId, u32)>> {
        self.0.list()
    }

    fn open(&self, replica: (TopicId, u32)) -> io::Result<Box<dyn StoredLog>> {
        Ok(Box::new(Fillable(self.0.open(replica)?, Arc::clone(&self.1))))
    }

    fn delete(&self, replica: (TopicId, u32)) -> io::Result<()> {
        self.0.delete(replica)
    }
}

impl StoredLog for Fillable<Box<dyn StoredLog>> {
    fn append(&mut self, batches: &[Batch]) -> io::Result<()> {
        if self.1.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.append(batches)
    }

    fn offsets(&self) -> Range<u64> {
        self.0.offsets()
    }

    fn size(&self) -> u64 {
        self.0.size()
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn read(&self, offset: u64, max_bytes: usize) -> io::Result<Vec<Batch>> {
        self.0.read(offset, max_bytes)
    }

    fn truncate(&mut self, offset: u64) -> io::Result<()> {
        self.0.truncate(offset)
    }

    fn clear(&mut self, offset: u64) -> io::Result<()> {
        self.0.clear(offset)
    }

    fn trim(&mut self, retention: Retention) -> io::Result<()> {
        self.0.trim(retention)
    }

    fn checkpoint(&self) -> io::Result<Vec<u8>> {
        self.0.checkpoint()
    }

    fn save_checkpoint(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.save_checkpoint(bytes)
    }
}
