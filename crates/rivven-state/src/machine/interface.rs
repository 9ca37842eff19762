//! Interface through which a replica calls the program's code.

use std::{any::Any, io::Write, path::Path, time::SystemTime};

use bytes::Bytes;
use serde::Serialize;

use super::{failure::Failure, hash, program::Program, round_trip::EncodedCommand};
use crate::{
    machine::image::{ImageReader, Mark},
    queue::Command,
    state::{BoxError, Messages, encode, unix_ms_of},
};

/// Opens and creates the replicas of one state. Its methods block.
pub(crate) trait Opener: Send + Sync {
    /// Checks the types of the state, and returns its `Program`. The error names the cause and the remedy.
    fn program(&self) -> Result<Program, String>;

    fn is_in_memory(&self) -> bool;

    /// Whether every query needs a thread that may block.
    fn queries_may_block(&self) -> bool;

    /// Opens the replica in `dir`; `None` if it has no data.
    fn open(&self, dir: &Path) -> Result<Option<Open>, Failure>;

    /// Creates a durable replica at the position `mark` in the empty directory `dir`. The data comes from `image`.
    /// Without an image, the replica gets the initial state.
    fn create(
        &self,
        dir: &Path,
        mark: Mark,
        image: Option<&mut ImageReader<'_>>,
    ) -> Result<Box<dyn Machine>, Failure>;
}

/// An opened replica, and the `Mark` that tells which commands its data includes.
pub(crate) struct Open {
    pub(crate) machine: Box<dyn Machine>,
    pub(crate) mark: Mark,
}

/// A replica whose data has been loaded. Its methods block.
pub(crate) trait Machine: Send + Sync {
    /// Applies `commands`, and returns an answer for each. After a failure the replica must be dropped.
    fn apply(&mut self, commands: &[Command], mark: Mark) -> Result<Vec<Answer>, Failure>;

    fn query(&self, query: &[u8], hashing: Hashing) -> Result<Queried, Failure>;

    fn next_timer(&self) -> Result<Option<Timer>, Failure>;

    /// The program's state value, for a downcast to its type.
    fn state(&self) -> &dyn Any;

    /// Captures the current data of the replica. Returns a function that measures how many bytes a full copy of that
    /// data takes.
    fn size(&self) -> Result<Measure, Failure>;

    /// Syncs the data of the replica to disk. `mark` is the current position of the data.
    fn sync(&self, mark: Mark) -> Result<(), Failure>;

    /// Number of bytes that [`Self::sync`] writes even if little has changed. For a state in memory, this is the size
    /// of the whole encoded state. For a state on disk, it is 0.
    fn sync_bytes(&self) -> u64;

    /// Returns a function that writes the current data of the replica as the content of an image.
    fn image(&self) -> Result<Content, Failure>;

    /// Returns a function that writes the bytes by which replicas are compared. Replicas with equal data write equal
    /// bytes.
    fn comparable(&self) -> Result<Content, Failure>;
}

/// Function that writes captured data of a replica. It can run while the replica applies further commands.
pub(crate) type Content = Box<dyn FnOnce(&mut dyn Write) -> Result<(), Failure> + Send>;

/// Function that returns the size in bytes of captured data. It can run while the replica applies further commands.
pub(crate) type Measure = Box<dyn FnOnce() -> Result<u64, Failure> + Send>;

/// Whether the caller of a query needs the hash of its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hashing {
    On,
    Off,
}

pub(crate) enum Queried {
    Done(Reply),
    /// The state has provided a read-only view of its data. This function runs the query on that view.
    OnView(Box<dyn FnOnce() -> Result<Reply, Failure>>),
}

impl Queried {
    pub(crate) fn finish(self) -> Result<Reply, Failure> {
        match self {
            Self::Done(reply) => Ok(reply),
            Self::OnView(answer) => answer(),
        }
    }
}

/// Reply to a query.
pub(crate) struct Reply {
    pub(crate) bytes: Vec<u8>,
    /// Hash of the reply, which does not depend on the order of a `HashMap`. 0 without [`Hashing::On`].
    pub(crate) hash: u64,
}

impl Reply {
    pub(super) fn of(reply: &impl Serialize, hashing: Hashing) -> Result<Self, BoxError> {
        let hash = match hashing {
            Hashing::On => hash::of(reply)?,
            Hashing::Off => 0,
        };
        let bytes = encode(reply)?;
        Ok(Self { bytes, hash })
    }
}

/// Command that a state wants to have applied at a given time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Timer {
    /// Milliseconds since 1970.
    pub(crate) due_ms: u64,
    pub(crate) command: EncodedCommand,
}

impl Timer {
    pub(super) fn of<M: Messages>(due: SystemTime, command: &M::Command) -> Result<Self, BoxError> {
        Ok(Self {
            due_ms: unix_ms_of(due),
            command: EncodedCommand::of::<M>(command)?,
        })
    }
}

/// Answer to a command.
pub(crate) struct Answer {
    /// The encoded answer; `None` if the answer cannot be encoded.
    pub(crate) bytes: Option<Bytes>,
    pub(crate) hash: u64,
}

impl Answer {
    pub(super) fn of(answer: &impl Serialize) -> Self {
        Self {
            bytes: encode(answer).ok().map(Bytes::from),
            hash: hash::of(answer).unwrap_or_default(),
        }
    }
}

/// Fails if the image was written by a newer version of the state than this program has.
pub(super) fn check_version<M: Messages>(image: &ImageReader<'_>) -> Result<(), Failure> {
    let found = image.version;
    let own = M::VERSION;
    match found > own {
        true => Err(Failure::new(format!(
            "its image has version {found}, and this program has {own}; deploy the newer one"
        ))),
        false => Ok(()),
    }
}
