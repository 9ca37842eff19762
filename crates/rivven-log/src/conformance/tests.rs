//! The suite accepts a store in memory, and rejects it with any one defect.

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    sync::{Arc, Mutex},
};

use rivven_cluster::TopicId;

use crate::{Batch, LogStore, Retention, StoredLog};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    SyncDoesNothing,
    TruncationIsNotDurable,
    CheckpointIsNotDurable,
    ClearKeepsCheckpoint,
    ReadSkipsBatchOfOffset,
    ReadIgnoresLimit,
    ReadOmitsLargeBatch,
    TrimIgnoresUpTo,
    TrimKeepsTooFewBytes,
    PartitionsShareData,
    DeleteDoesNothing,
    ListIsEmpty,
}

#[derive(Clone, Default)]
struct Content {
    start: u64,
    batches: Vec<Batch>,
    checkpoint: Vec<u8>,
}

/// Holds the durable content. An open replica has its own, so dropping it is a power cut.
#[derive(Clone)]
struct Store {
    disk: Arc<Mutex<BTreeMap<(TopicId, u32), Content>>>,
    defect: Option<Defect>,
}

struct Log {
    store: Store,
    replica: (TopicId, u32),
    content: Content,
}

impl Store {
    fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }
}

impl LogStore for Store {
    fn dir(&self) -> Option<&std::path::Path> {
        None
    }

    fn list(&self) -> io::Result<Vec<(TopicId, u32)>> {
        let all = self.disk.lock().unwrap().clone().into_keys();
        Ok(all.filter(|_| !self.has(Defect::ListIsEmpty)).collect())
    }

    fn open(&self, mut replica: (TopicId, u32)) -> io::Result<Box<dyn StoredLog>> {
        if self.has(Defect::PartitionsShareData) {
            replica.1 = 0;
        }
        let content = self.disk.lock().unwrap().get(&replica).cloned();
        Ok(Box::new(Log {
            store: self.clone(),
            replica,
            content: content.unwrap_or_default(),
        }))
    }

    fn delete(&self, replica: (TopicId, u32)) -> io::Result<()> {
        if !self.has(Defect::DeleteDoesNothing) {
            self.disk.lock().unwrap().remove(&replica);
        }
        Ok(())
    }
}

impl Log {
    fn save_unless(&self, defect: Option<Defect>) -> io::Result<()> {
        if !defect.is_some_and(|defect| self.store.has(defect)) {
            let mut disk = self.store.disk.lock().unwrap();
            disk.insert(self.replica, self.content.clone());
        }
        Ok(())
    }
}

impl StoredLog for Log {
    fn offsets(&self) -> Range<u64> {
        self.content.start..self.content.batches.last().map_or(self.content.start, Batch::end)
    }

    fn size(&self) -> u64 {
        let sizes = self.content.batches.iter().map(|batch| batch.bytes().len());
        sizes.sum::<usize>() as u64
    }

    fn append(&mut self, batches: &[Batch]) -> io::Result<()> {
        self.content.batches.extend_from_slice(batches);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.save_unless(Some(Defect::SyncDoesNothing))
    }

    fn read(&self, offset: u64, max_bytes: usize) -> io::Result<Vec<Batch>> {
        let has = |defect| self.store.has(defect);
        let mut batches = Vec::new();
        let mut bytes = 0;
        for batch in &self.content.batches {
            let is_skipped = batch.offset() < offset && has(Defect::ReadSkipsBatchOfOffset);
            if offset < self.content.start || batch.end() <= offset || is_skipped {
                continue;
            }
            bytes += batch.bytes().len();
            let is_due = batches.is_empty() && !has(Defect::ReadOmitsLargeBatch);
            if bytes <= max_bytes || is_due || has(Defect::ReadIgnoresLimit) {
                batches.push(batch.clone());
            }
        }
        Ok(batches)
    }

    fn truncate(&mut self, offset: u64) -> io::Result<()> {
        self.content.batches.retain(|batch| batch.offset() < offset);
        self.save_unless(Some(Defect::TruncationIsNotDurable))
    }

    fn clear(&mut self, offset: u64) -> io::Result<()> {
        (self.content.start, self.content.batches) = (offset, Vec::new());
        if !self.store.has(Defect::ClearKeepsCheckpoint) {
            self.content.checkpoint.clear();
        }
        self.save_unless(None)
    }

    fn trim(&mut self, retention: Retention) -> io::Result<()> {
        while let Some(first) = self.content.batches.first() {
            let own = first.bytes().len() as u64 * u64::from(!self.store.has(Defect::TrimKeepsTooFewBytes));
            let may_go =
                self.size() - own >= retention.keep_bytes || first.time_ms() < retention.keep_from_ms;
            if !may_go || first.end() > retention.up_to && !self.store.has(Defect::TrimIgnoresUpTo) {
                break;
            }
            self.content.start = self.content.batches.remove(0).end();
        }
        Ok(())
    }

    fn checkpoint(&self) -> io::Result<Vec<u8>> {
        Ok(self.content.checkpoint.clone())
    }

    fn save_checkpoint(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.content.checkpoint = bytes.to_vec();
        self.save_unless(Some(Defect::CheckpointIsNotDurable))
    }
}

fn check(seed: u64, defect: Option<Defect>) -> Result<(), super::Violation> {
    let disk = Arc::default();
    let store = Store { disk, defect };
    super::check(seed, || Ok(store.clone()))
}

#[test]
fn store_that_keeps_only_what_it_must_conforms() {
    (0..10).for_each(|seed| check(seed, None).unwrap());
}

#[test]
fn each_defect_is_reported_with_its_rule() {
    for (defect, rule) in [
        (Defect::SyncDoesNothing, "synced batches must not get lost"),
        (Defect::TruncationIsNotDurable, "removed batches must not return"),
        (
            Defect::CheckpointIsNotDurable,
            "the checkpoint must be the last one saved",
        ),
        (
            Defect::ClearKeepsCheckpoint,
            "the checkpoint must be the last one saved",
        ),
        (Defect::ReadSkipsBatchOfOffset, "must return"),
        (Defect::ReadIgnoresLimit, "must not exceed max_bytes"),
        (
            Defect::ReadOmitsLargeBatch,
            "must return a batch, even one above max_bytes",
        ),
        (
            Defect::TrimIgnoresUpTo,
            "trim must keep the records from up_to on",
        ),
        (
            Defect::TrimKeepsTooFewBytes,
            "trim must keep a batch that is within both limits",
        ),
        (Defect::PartitionsShareData, "must"),
        (Defect::DeleteDoesNothing, "a deleted replica must be empty"),
        (Defect::ListIsEmpty, "list must name every replica"),
    ] {
        for seed in 0..3 {
            let report = check(seed, Some(defect)).err().map(|report| report.to_string());
            let is_named = report.as_ref().is_some_and(|report| report.contains(rule));
            assert!(is_named, "{defect:?}, seed {seed}: {report:?}");
        }
    }
}
