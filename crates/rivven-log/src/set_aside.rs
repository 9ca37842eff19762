//! [`SetAside`]: a file that preserves records which a follower had and its leader lacked. `docs/formats/log.md`
//! describes the format.

mod replay;

use std::{
    fmt,
    io::{self, ErrorKind},
    ops::Range,
    path::{Path, PathBuf},
};

use rivven_cluster::{
    LeaderEpoch, TopicId,
    disk::{self, File},
    membership::InstanceId,
};

pub(crate) use self::replay::Replay;
use crate::{Batch, LogClient, LogError, PartitionLog};

/// Name of the store's subdirectory for set-aside files.
const DIR: &str = "set-aside";

/// File name extension of set-aside files.
const EXTENSION: &str = ".records";

/// Text with which the first line of a set-aside file begins.
const MAGIC: &str = "rivven-log set-aside 1";

/// Maximum size of the header line with which a set-aside file (see `SetAside`) begins.
const MAX_LINE_BYTES: u64 = 1_024;

/// File with records that an unclean election has displaced. The records may have been acknowledged, but other records
/// now take their offsets.
///
/// A follower saves such records to a file in the directory `set-aside/` of its store, before it overwrites them with
/// its leader's log or deletes its replica. The node reports the problem `data-set-aside` until the file is removed.
#[derive(Clone, Debug)]
pub struct SetAside {
    path: PathBuf,
    origin: Origin,
    /// Byte range of the file that holds the batches.
    batches: Range<u64>,
}

/// Topic, partition and offsets that the records of a `SetAside` file had before they were moved to that file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) topic: String,
    pub(crate) topic_id: TopicId,
    pub(crate) partition: u32,
    pub(crate) offsets: Range<u64>,
    /// Leader epoch of the last record.
    pub(crate) epoch: LeaderEpoch,
    /// Ids that identify the cluster from which the records came. For some of that cluster's nodes, the list has the id
    /// of the node's first data directory.
    ///
    /// A replay checks that the target cluster knows at least one of these ids. An unrelated cluster knows none of
    /// them. A cluster that was restored from a backup of the original cluster still knows them.
    pub(crate) history: Vec<InstanceId>,
}

impl SetAside {
    /// Lists the set-aside files of the store in `store_dir`. The store may be in use. Skips files whose first line is
    /// damaged.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn list(store_dir: &Path) -> io::Result<Vec<Self>> {
        let dir = store_dir.join(DIR);
        let mut names = match disk::names(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        names.retain(|name| name.ends_with(EXTENSION));
        names.sort_unstable();
        Ok(names.iter().flat_map(|name| Self::open(dir.join(name))).collect())
    }

    /// Opens a set-aside file, and reads only its first line.
    ///
    /// # Errors
    /// The file cannot be read, or is not a set-aside file.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let bytes = disk::read(&path, MAX_LINE_BYTES).map_err(named)?;
        let line = bytes
            .split_inclusive(|byte| *byte == b'\n')
            .next()
            .unwrap_or_default();
        let origin = str::from_utf8(line).ok().and_then(Origin::parse).ok_or_else(|| {
            named(io::Error::new(
                ErrorKind::InvalidData,
                "not a file of records that were set aside",
            ))
        })?;
        let batches = line.len() as u64..File::open(&path).and_then(|file| file.size()).map_err(named)?;
        Ok(Self {
            path,
            origin,
            batches,
        })
    }

    /// Path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Name of the topic that had the records.
    pub(crate) fn topic(&self) -> &str {
        &self.origin.topic
    }

    /// Size of the file.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.batches.end
    }

    /// Appends the records to the end of their original partition, in order. Returns the number of records. Reads the
    /// file on the calling thread, and does not remove it.
    ///
    /// A repeated call appends only the missing records, even if it uses another replica's copy of the file. The
    /// partition recognises the records of the earlier call by their producer id. If the partition may have forgotten
    /// that id, this call searches the partition for those records. The search needs permission to read the partition.
    ///
    /// If the original producer has meanwhile sent a record again, that record appears twice.
    ///
    /// # Errors
    /// The file belongs to another cluster or is damaged, or a request fails with a [`LogError`]. Records that were
    /// appended before the error stay appended.
    pub async fn replay(&self, client: &LogClient) -> io::Result<u64> {
        let Origin {
            topic,
            partition,
            history,
            ..
        } = &self.origin;
        let log = client
            .partition(topic, *partition)
            .await
            .map_err(io::Error::other)?;
        if !history.is_empty() && !log.knows_any(history).await.map_err(io::Error::other)? {
            let message = format!(
                "{} has records of another cluster, or of another founding of this one; check --server. To copy them \
                 here all the same, name a topic with --topic",
                self.path.display()
            );
            return Err(io::Error::new(ErrorKind::InvalidInput, message));
        }
        if log.topic_id() != self.origin.topic_id {
            let topic = topic.clone();
            return Err(io::Error::other(LogError::TopicDeleted { topic }));
        }
        self.append_to(&log).await
    }

    /// Appends the records like [`Self::replay`], but to `topic`, which may be any topic in any cluster. The partition
    /// number stays the same.
    ///
    /// # Errors
    /// The file is damaged, or a request fails with a [`LogError`]. Records that were appended before the error stay
    /// appended.
    pub async fn replay_to(&self, client: &LogClient, topic: &str) -> io::Result<u64> {
        let log = client.partition(topic, self.origin.partition).await;
        self.append_to(&log.map_err(io::Error::other)?).await
    }

    async fn append_to(&self, log: &PartitionLog) -> io::Result<u64> {
        let Origin { offsets, epoch, .. } = &self.origin;
        let mut replay = Replay::new(log, &[offsets.start, offsets.end, epoch.0]);
        let file = File::open(&self.path)?;
        let mut at = self.batches.start;
        while at < self.batches.end {
            let batch = self.batch_at(&file, at)?;
            replay.append(&batch).await?;
            at += batch.bytes().len() as u64;
        }
        Ok(replay.records)
    }

    /// Durably writes the records that `origin` describes to a set-aside file. `read` returns the batches from a given
    /// offset on. Fails if all set-aside files together would exceed `limit` bytes.
    pub(crate) fn write(
        store_dir: &Path,
        origin: &Origin,
        limit: u64,
        read: &mut dyn FnMut(u64) -> io::Result<Vec<Batch>>,
    ) -> io::Result<()> {
        let dir = store_dir.join(DIR);
        let path = dir.join(origin.file_name());
        let partial = dir.join("partial");
        let others = Self::list(store_dir)?
            .into_iter()
            .filter(|other| other.path != path);
        let room = limit.saturating_sub(others.map(|other| other.bytes()).sum());
        disk::create_dir(&dir)?;
        disk::remove(&partial)?;
        let mut write = || {
            let file = File::create_new(&partial, 0o600)?;
            let line = origin.line();
            file.write_all_at(line.as_bytes(), 0)?;
            let mut at = line.len() as u64;
            let mut offset = origin.offsets.start;
            while let batches @ [.., last] = read(offset)?.as_slice() {
                for batch in batches.iter().filter(|batch| !batch.is_placeholder()) {
                    if at + batch.bytes().len() as u64 > room {
                        return Err(io::Error::other(format!(
                            "they do not fit into the {limit} bytes of `set_aside_bytes`; raise it, or remove files in {}",
                            dir.display()
                        )));
                    }
                    file.write_all_at(batch.bytes(), at)?;
                    at += batch.bytes().len() as u64;
                }
                offset = last.end();
            }
            file.sync()
        };
        write().inspect_err(|_| drop(disk::remove(&partial)))?;
        disk::rename(&partial, &path)
    }

    fn batch_at(&self, file: &File, at: u64) -> io::Result<Batch> {
        let read = || {
            let mut bytes = vec![0; 4];
            file.read_exact_at(&mut bytes, at)?;
            bytes.resize(Batch::size_of(&bytes).unwrap_or(0), 0);
            file.read_exact_at(&mut bytes, at)?;
            Batch::decode(bytes.into())
        };
        read().map_err(|error| {
            let message = format!("{} is damaged at byte {at}: {error}", self.path.display());
            io::Error::new(ErrorKind::InvalidData, message)
        })
    }
}

/// Shows the offsets, topic and partition that the records had before they were set aside.
impl fmt::Display for SetAside {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Origin {
            topic,
            partition,
            offsets,
            ..
        } = &self.origin;
        write!(
            f,
            "offsets {} to {} of {topic}/{partition}",
            offsets.start,
            offsets.end - 1
        )
    }
}

impl Origin {
    fn line(&self) -> String {
        let Range { start, end } = &self.offsets;
        let id = self.topic_id.0;
        let history: String = self
            .history
            .iter()
            .flat_map(|of| [" ".to_owned(), of.to_string()])
            .collect();
        format!(
            "{MAGIC} {id} {} {start} {end} {} {}{history}\n",
            self.partition, self.epoch.0, self.topic
        )
    }

    fn parse(line: &str) -> Option<Self> {
        let mut fields = line
            .strip_prefix(MAGIC)?
            .strip_prefix(' ')?
            .strip_suffix('\n')?
            .split(' ');
        let [id, partition, start, end, epoch] = [(); 5].map(|()| fields.next()?.parse::<u64>().ok());
        Some(Self {
            topic: rivven_cluster::topics::TopicName::new(fields.next()?)
                .ok()?
                .to_string(),
            topic_id: TopicId(id?),
            partition: partition?.try_into().ok()?,
            offsets: Some(start?..end?).filter(|offsets| !offsets.is_empty())?,
            epoch: LeaderEpoch(epoch?),
            history: fields.map(str::parse).collect::<Result<_, _>>().ok()?,
        })
    }

    fn file_name(&self) -> String {
        let Range { start, end } = &self.offsets;
        let id = self.topic_id.0;
        format!(
            "{id}-{}-{start}-{end}-{}{EXTENSION}",
            self.partition, self.epoch.0
        )
    }
}
