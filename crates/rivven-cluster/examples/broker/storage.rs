//! Storage of the broker: one file for each partition, a journal of its changes.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rivven_cluster::{
    Lead, LeaderEpoch, Position, TopicId,
    disk::{self, File},
};
use tokio::sync::{Mutex, OwnedMutexGuard};

/// Topic and partition.
pub type Key = (TopicId, u32);

/// Record with the epoch of the leader that accepted it.
pub type Record = (LeaderEpoch, String);

/// Size of the records that are sent to a follower at once, in bytes; one record more is added.
const PIECE_BYTES: usize = 256 << 10;

/// Logs of the partitions on this node.
#[derive(Clone)]
pub struct Logs {
    dir: PathBuf,
    open: Arc<Mutex<BTreeMap<Key, Arc<Mutex<Log>>>>>,
}

impl Logs {
    /// Logs in the directory `dir`.
    pub fn new(dir: PathBuf) -> Self {
        let open = Arc::default();
        Self { dir, open }
    }

    fn path(&self, (topic, partition): Key) -> PathBuf {
        self.dir.join(format!("{topic}-{partition}"))
    }

    /// Locks the log of a partition, which is opened first if necessary.
    pub async fn lock(&self, key: Key) -> io::Result<OwnedMutexGuard<Log>> {
        let mut open = self.open.lock().await;
        let log = match open.get(&key) {
            Some(log) => Arc::clone(log),
            None => {
                let log = Arc::new(Mutex::new(Log::open(&self.path(key))?));
                open.insert(key, Arc::clone(&log));
                log
            }
        };
        drop(open);
        Ok(log.lock_owned().await)
    }

    /// Partitions that have a file.
    pub fn keys(&self) -> Vec<Key> {
        let key = |name: &String| {
            let (topic, partition) = name.split_once('-')?;
            Some((TopicId(topic.parse().ok()?), partition.parse().ok()?))
        };
        let names = disk::names(&self.dir).unwrap_or_default();
        names.iter().filter_map(key).collect()
    }

    /// Reads the log of a partition from its file again. Refuses a file that has lost records if they `must_be_kept`.
    pub async fn reopen(&self, key: Key, must_be_kept: bool) -> io::Result<()> {
        let mut log = self.lock(key).await?;
        let found = Log::open(&self.path(key))?;
        if must_be_kept && found.end() < log.end() {
            return Err(io::Error::other("the file has lost records"));
        }
        *log = found;
        Ok(())
    }

    /// Deletes the log of a partition.
    pub async fn delete(&self, key: Key) -> io::Result<()> {
        self.open.lock().await.remove(&key);
        disk::remove(&self.path(key))?;
        disk::sync_dir(&self.dir)
    }
}

/// Length and checksum before each change.
const HEADER: usize = 12;

/// Epoch of the leader that writes, an offset, and the records that replace those from there on.
type Change = (LeaderEpoch, usize, Vec<Record>);

/// Records of a partition, in memory and in a file.
pub struct Log {
    file: File,
    len: u64,
    is_broken: bool,
    /// Highest epoch of a leader that has written here.
    epoch: LeaderEpoch,
    pub records: Vec<String>,
    /// Epoch of each record. Two logs are equal up to an offset at which they have the same epoch.
    epochs: Vec<LeaderEpoch>,
    /// Leadership of this node, once it has one.
    pub lead: Option<Lead>,
}

impl Log {
    /// Opens the log at `path`, or creates it. It ends before the first change that is incomplete or damaged.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::update(path, 0o600)?;
        // An earlier process may have died before its last sync: what is read must be on the disk.
        let file = file.renew(path)?.unwrap_or(file);
        disk::renew_names(path.parent().unwrap_or(path))?;
        let bytes = disk::read(path, u64::MAX)?;
        let mut log = Self {
            file,
            len: 0,
            is_broken: false,
            epoch: LeaderEpoch(0),
            records: Vec::new(),
            epochs: Vec::new(),
            lead: None,
        };
        while let Some((len, change)) = next_change(&bytes[log.len as usize..]) {
            log.apply(change);
            log.len += len as u64;
        }
        if log.len < bytes.len() as u64 {
            log.file.set_len(log.len)?;
            log.file.sync()?;
        }
        Ok(log)
    }

    /// Writes new records of the leader of `epoch` from offset `from` on, durably.
    pub fn write(&mut self, epoch: LeaderEpoch, from: usize, records: Vec<String>) -> io::Result<()> {
        let records = records.into_iter().map(|record| (epoch, record));
        self.change((epoch, from, records.collect()))
    }

    /// Copies the records that follow `after` in the log of the leader of `epoch`, durably, and returns their end. If
    /// this log does not reach `after`, returns an earlier position to try.
    pub fn copy(
        &mut self,
        epoch: LeaderEpoch,
        after: Position,
        mut records: Vec<Record>,
    ) -> io::Result<Position> {
        if self.common(after) != after {
            return Ok(self.common(after));
        }
        let (from, count) = (after.offset as usize, records.len());
        let pairs = self.epochs[from..].iter().zip(&records);
        let known = pairs.take_while(|(here, (there, _))| *here == there).count();
        if known < count {
            // Replaces only records that the leader lacks, which were never acknowledged.
            self.change((epoch, from + known, records.split_off(known)))?;
        } else if epoch > self.epoch {
            self.change((epoch, self.records.len(), Vec::new()))?;
        }
        Ok(self.position(from + count))
    }

    /// Whether a later leader than that of `epoch` is known here.
    pub fn is_replaced(&self, epoch: LeaderEpoch) -> bool {
        epoch < self.epoch || self.lead.as_ref().is_some_and(|lead| epoch < lead.epoch())
    }

    pub fn end(&self) -> Position {
        self.position(self.records.len())
    }

    /// Last position of this log that can be part of a log that ends at `other`.
    pub fn common(&self, other: Position) -> Position {
        let older = self.epochs.partition_point(|epoch| *epoch <= other.epoch);
        self.position(older.min(other.offset as usize))
    }

    /// Next records after a position of this log.
    pub fn piece(&self, after: Position) -> Vec<Record> {
        let mut bytes = 0;
        let rest = after.offset as usize..self.records.len();
        let piece = rest.take_while(|at| {
            let has_room = bytes < PIECE_BYTES;
            bytes += self.records[*at].len() + HEADER;
            has_room
        });
        piece
            .map(|at| (self.epochs[at], self.records[at].clone()))
            .collect()
    }

    fn position(&self, offset: usize) -> Position {
        let last = self.epochs[..offset].last();
        last.map_or(Position::EMPTY, |epoch| Position::new(*epoch, offset as u64))
    }

    fn change(&mut self, change: Change) -> io::Result<()> {
        let body = serde_json::to_vec(&change)?;
        let len = (body.len() as u32).to_le_bytes();
        let bytes = [&len[..], &checksum(&body).to_le_bytes(), &body].concat();
        // After a failed sync, a later one that succeeds proves nothing: the log must be opened again.
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(io::Error::other("an earlier write has failed"));
        }
        self.file.write_all_at(&bytes, self.len)?;
        self.file.sync_data()?;
        self.is_broken = false;
        self.len += bytes.len() as u64;
        self.apply(change);
        Ok(())
    }

    fn apply(&mut self, (epoch, from, records): Change) {
        self.epoch = epoch;
        self.records.truncate(from);
        self.epochs.truncate(from);
        for (epoch, record) in records {
            self.epochs.push(epoch);
            self.records.push(record);
        }
    }
}

/// First change in `bytes` and its length, if it is complete.
fn next_change(bytes: &[u8]) -> Option<(usize, Change)> {
    let len = u32::from_le_bytes(bytes.get(..4)?.try_into().ok()?) as usize;
    let body = bytes.get(HEADER..)?.get(..len)?;
    let is_intact = bytes.get(4..HEADER)? == checksum(body).to_le_bytes();
    Some((
        HEADER + len,
        is_intact.then(|| serde_json::from_slice(body).ok())??,
    ))
}

fn checksum(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    hasher.finish()
}
