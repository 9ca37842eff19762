//! A state under test with its samples, and its replicas outside of a cluster.

use std::path::PathBuf;

use bytes::Bytes;
use rivven_cluster::{disk, transport::random_bytes};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    image::{ImageReader, ImageWriter, Mark},
    local::remove_tree,
    machine::{Answer, ByteSum, Failure, Machine, Opener},
    queue::Command,
    state::BoxError,
};

#[derive(Clone, Copy)]
pub(super) enum Sample {
    Command { version: u32 },
    Query,
}

/// State with its encoded samples.
pub(super) struct Subject {
    pub(super) opener: Box<dyn Opener>,
    /// Their indexes begin with 1.
    pub(super) commands: Vec<Command>,
    queries: Vec<Vec<u8>>,
    /// First sample that does not survive its encoding.
    refusal: Option<String>,
}

impl Subject {
    pub(super) const fn new(opener: Box<dyn Opener>) -> Self {
        Self {
            opener,
            commands: Vec::new(),
            queries: Vec::new(),
            refusal: None,
        }
    }

    pub(super) fn add(&mut self, sample: Sample, encoded: Result<Vec<u8>, BoxError>) {
        let name = match sample {
            Sample::Command { .. } => format!("command {}", self.commands.len() + 1),
            Sample::Query => format!("query {}", self.queries.len() + 1),
        };
        match (sample, encoded) {
            (Sample::Command { version }, Ok(bytes)) => self.commands.push(Command {
                index: self.commands.len() as u64 + 1,
                version,
                bytes: Bytes::from(bytes),
            }),
            (Sample::Query, Ok(bytes)) => self.queries.push(bytes),
            (_, Err(error)) => {
                let refusal = format!("{name} does not survive its encoding: {error}");
                self.refusal.get_or_insert(refusal);
            }
        }
    }

    /// Checks the types and the samples.
    pub(super) fn check(&self) -> Result<(), String> {
        self.opener.check_types()?;
        match &self.refusal {
            Some(refusal) => Err(refusal.clone()),
            None if self.commands.is_empty() => {
                Err("the check has no sample; add some with `commands`".into())
            }
            None => Ok(()),
        }
    }
}

/// Hashes of the data of a replica and of its replies, by which the check compares replicas.
pub(super) struct View {
    /// Hash of what replicas compare.
    pub(super) data: u64,
    /// One for each sample query.
    pub(super) replies: Vec<ByteSum>,
}

/// Replica in a directory of its own.
pub(super) struct Replica<'a> {
    subject: &'a Subject,
    /// Declared before `dir`, so that it is dropped before its files are removed.
    machine: Box<dyn Machine>,
    dir: TempDir,
    /// Index of the last applied command.
    pub(super) index: u64,
}

impl<'a> Replica<'a> {
    /// Replica with the initial state.
    pub(super) fn new(subject: &'a Subject) -> Result<Self, Failure> {
        Self::create(subject, 0, None)
    }

    fn create(
        subject: &'a Subject,
        index: u64,
        image: Option<&mut ImageReader<'_>>,
    ) -> Result<Self, Failure> {
        let dir = TempDir::new()?;
        Ok(Self {
            subject,
            machine: subject.opener.create(&dir.0, mark(index), image)?,
            dir,
            index,
        })
    }

    /// Applies `commands` in one call.
    pub(super) fn apply(&mut self, commands: &[Command]) -> Result<Vec<Answer>, Failure> {
        self.index += commands.len() as u64;
        self.machine.apply(commands, mark(self.index))
    }

    pub(super) fn view(&self) -> Result<View, Failure> {
        let mut data = Vec::new();
        self.machine.comparable()?(&mut data)?;
        let replies = self.subject.queries.iter();
        let replies = replies.map(|query| Ok(ByteSum::of(&self.machine.query(query)?)));
        Ok(View {
            data: xxh3_64(&data),
            replies: replies.collect::<Result<_, Failure>>()?,
        })
    }

    pub(super) fn sync(&self) -> Result<(), Failure> {
        self.machine.sync(mark(self.index))
    }

    /// Drops the state without a sync, and opens its directory as `subject`. It may be at an earlier command then.
    pub(super) fn reopen(self, subject: &'a Subject) -> Result<Self, Failure> {
        let Self { machine, dir, .. } = self;
        drop(machine);
        let lost = || Failure::new("its `mark` is `None`, although a mark was stored and synced");
        let open = subject.opener.open(&dir.0)?.ok_or_else(lost)?;
        Ok(Self {
            subject,
            machine: open.machine,
            dir,
            index: open.mark.index,
        })
    }

    /// New replica from an image of this one.
    pub(super) fn refilled(&self) -> Result<Self, Failure> {
        let mut image = ImageWriter::new(Vec::new(), self.subject.opener.version(), mark(self.index));
        self.machine.image()?(&mut image)?;
        let bytes = image.finish().map_err(Failure::new)?;
        let mut input = bytes.as_slice();
        let mut image = ImageReader::new(&mut input).map_err(Failure::new)?;
        Self::create(self.subject, self.index, Some(&mut image))
    }
}

const fn mark(index: u64) -> Mark {
    Mark {
        id: 1,
        generation: 1,
        index,
    }
}

/// New directory that is removed with its content when it is dropped.
struct TempDir(PathBuf);

impl TempDir {
    fn new() -> Result<Self, Failure> {
        let id = u128::from_le_bytes(random_bytes().map_err(Failure::new)?);
        let path = std::env::temp_dir().join(format!("rivven-state-check-{id:032x}"));
        disk::create_dir(&path).map_err(|error| Failure::of_file(&path, error))?;
        Ok(Self(path))
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        drop(remove_tree(&self.0));
    }
}
