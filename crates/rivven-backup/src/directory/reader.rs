//! Reads batches from the files of a backup directory.

use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, BufReader, Read},
};

use rivven_cluster::{LeaderEpoch, disk::File};
use rivven_log::Batch;

use super::layout::Layout;
use crate::{
    AT_ONCE, CHUNK_BYTES,
    error::ArchiveError,
    manifest::{Chunk, SavedFile, SavedTopic},
    progress::Progress,
    signature::Chain,
};

/// Size of the read buffer, so that one system call reads many small batches.
const BUFFER_BYTES: usize = 64 << 10;

/// Damage that was found in a backup file.
pub(crate) struct Damage {
    /// First offset that cannot be trusted.
    pub(crate) from: u64,
    pub(crate) error: ArchiveError,
}

/// Reads all batches of one backup file, to check it for damage. `topic` is used in the error message.
pub(crate) fn check(
    layout: &Layout,
    topic: &str,
    file: &SavedFile,
    progress: &Progress,
) -> Result<(), Damage> {
    let mut reader = FileReader::new(file.clone());
    while reader.offset < file.offsets.end {
        progress.add(&[reader.next(layout, topic)?]);
    }
    Ok(())
}

/// Reads the chunks of the selected topics. It interleaves several partitions, so that they can be restored in
/// parallel.
pub(crate) struct DirectoryReader {
    pub(crate) layout: Layout,
    /// Maps the name of each damaged file to the first offset that is lost. From that offset on, the reader returns a
    /// placeholder instead of the file's batches.
    pub(crate) lost_from: BTreeMap<String, u64>,
    partitions: VecDeque<PartitionReader>,
}

struct PartitionReader {
    topic: String,
    start: u64,
    files: VecDeque<FileReader>,
    /// Epoch of the last batch that was read. A placeholder for lost records gets this epoch.
    epoch: LeaderEpoch,
    /// Batch that did not fit into the previous chunk, and begins the next chunk.
    surplus: Option<Chunk>,
}

impl DirectoryReader {
    pub(crate) fn new(layout: Layout, topics: &[SavedTopic]) -> Self {
        let mut partitions = VecDeque::new();
        for topic in topics {
            partitions.extend(topic.partitions.iter().map(|partition| PartitionReader {
                topic: topic.info.name.clone(),
                start: partition.offsets.start,
                files: partition.files.iter().cloned().map(FileReader::new).collect(),
                epoch: LeaderEpoch::FIRST,
                surplus: None,
            }));
        }
        Self {
            layout,
            lost_from: BTreeMap::new(),
            partitions,
        }
    }

    pub(crate) fn next(&mut self) -> Result<Option<Chunk>, ArchiveError> {
        while let Some(mut partition) = self.partitions.pop_front() {
            if let Some(chunk) = self.next_of(&mut partition)? {
                self.partitions
                    .insert(self.partitions.len().min(AT_ONCE - 1), partition);
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }

    fn next_of(&self, partition: &mut PartitionReader) -> Result<Option<Chunk>, ArchiveError> {
        let mut chunk = partition.surplus.take();
        let batches = chunk.iter().flat_map(|chunk| &chunk.batches);
        let mut bytes: usize = batches.map(|batch| batch.bytes().len()).sum();
        while let Some(reader) = partition.files.front_mut() {
            let end = reader.file.offsets.end;
            let lost_from = self.lost_from.get(&reader.file.name()).copied().unwrap_or(end);
            while reader.offset < end {
                let batch = match reader.offset < lost_from {
                    true => reader
                        .next(&self.layout, &partition.topic)
                        .map_err(|damage| damage.error)?,
                    false => Batch::placeholder(partition.epoch, reader.offset..end),
                };
                reader.offset = batch.end();
                partition.epoch = batch.epoch();
                let Some(batch) = batch.starting_at(partition.start) else {
                    continue;
                };
                bytes += batch.bytes().len();
                let alone = |batch| Chunk {
                    topic: reader.file.topic,
                    partition: reader.file.partition,
                    batches: vec![batch],
                };
                match &mut chunk {
                    None => chunk = Some(alone(batch)),
                    Some(chunk) if bytes <= CHUNK_BYTES => chunk.batches.push(batch),
                    Some(_) => {
                        partition.surplus = Some(alone(batch));
                        return Ok(chunk);
                    }
                }
            }
            partition.files.pop_front();
        }
        Ok(chunk)
    }
}

struct FileReader {
    file: SavedFile,
    /// Opened by the first read.
    input: Option<BufReader<Sequential>>,
    /// Offset of the first record in the next batch to be read. This is a record offset, whereas `position` counts
    /// bytes in the file.
    offset: u64,
    position: u64,
    checksum: u32,
    /// Computed only if the origin of the backup is checked.
    chain: Chain,
}

struct Sequential(File);

impl Read for Sequential {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        (&self.0).read(out)
    }
}

impl FileReader {
    fn new(file: SavedFile) -> Self {
        Self {
            offset: file.offsets.start,
            file,
            input: None,
            position: 0,
            checksum: 0,
            chain: Chain::default(),
        }
    }

    fn next(&mut self, layout: &Layout, topic: &str) -> Result<Batch, Damage> {
        let (from, cause) = match self.read(layout) {
            Ok(batch) if self.offset < self.file.offsets.end || self.has_read_saved_bytes(layout) => {
                return Ok(batch);
            }
            // The last batch has been read, and every batch was valid, but the checksum of the whole file differs from
            // the one in the manifest. So the file holds other batches than the backup wrote.
            Ok(_) => (
                self.file.offsets.start,
                "it has other batches than were saved".to_owned(),
            ),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound => (self.offset, "the file is missing".to_owned()),
                io::ErrorKind::UnexpectedEof => (
                    self.offset,
                    format!("it is cut short after byte {}", self.position),
                ),
                _ => (self.offset, format!("{error} at byte {}", self.position)),
            },
        };
        // Only the digest of the whole file proves the origin of its batches.
        let from = if layout.authorities.is_some() {
            self.file.offsets.start
        } else {
            from
        };
        let last = self.file.offsets.end - 1;
        let cause = format!(
            "{cause}, so offsets {from} to {last} of {topic}/{} cannot be read",
            self.file.partition
        );
        Err(Damage {
            from,
            error: ArchiveError::damaged(&layout.file_path(&self.file), cause),
        })
    }

    fn has_read_saved_bytes(&self, layout: &Layout) -> bool {
        let digest = layout.authorities.as_ref().and(self.file.sha256.as_ref());
        self.checksum == self.file.crc32c && digest.is_none_or(|digest| *digest == self.chain.text())
    }

    fn read(&mut self, layout: &Layout) -> io::Result<Batch> {
        let input = match &mut self.input {
            Some(input) => input,
            None => {
                let file = Sequential(File::open(&layout.file_path(&self.file))?);
                let mut input = BufReader::with_capacity(BUFFER_BYTES, file);
                let expected = self.file.header();
                let mut header = vec![0; expected.len()];
                input.read_exact(&mut header)?;
                if header != expected {
                    return Err(io::Error::other("it lacks its own name"));
                }
                self.position = header.len() as u64;
                self.checksum = crc32c::crc32c(&header);
                self.input.insert(input)
            }
        };
        let mut beginning = [0; 4];
        input.read_exact(&mut beginning)?;
        let size = Batch::size_of(&beginning).ok_or_else(|| io::Error::other("a batch has a wrong size"))?;
        let mut bytes = vec![0; size];
        beginning.as_slice().chain(input).read_exact(&mut bytes)?;
        let batch = Batch::decode(bytes.into())?;
        if batch.offset() != self.offset {
            return Err(io::Error::other("a batch has a wrong offset"));
        }
        self.offset = batch.end();
        self.position += size as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, batch.bytes());
        if layout.authorities.is_some() {
            self.chain.add(batch.bytes());
        }
        Ok(batch)
    }
}
