//! The interface of a replica to the program, and the failures of the program.

use std::{
    fmt,
    io::Write,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use bytes::Bytes;
use serde::Serialize;

use super::hash;
use crate::{
    image::{ImageReader, Mark},
    queue::Command,
    state::{BoxError, Messages, Origin, decode_command, encode},
};

/// Maximum length in characters of the program's text in a [`Failure`].
const MAX_CAUSE_CHARS: usize = 500;

/// Opens and creates the replicas of one state. Its methods block.
pub(crate) trait Opener: Send + Sync {
    /// Version of the program.
    fn version(&self) -> u32;

    fn is_in_memory(&self) -> bool;

    /// Checks that the types of the program survive their encoding.
    fn check_types(&self) -> Result<(), String>;

    /// Checks that a command can be decoded. Does not block.
    fn check(&self, version: u32, command: &[u8]) -> Result<(), Failure>;

    /// Opens the replica in `dir`; `None` if it has no data.
    fn open(&self, dir: &Path) -> Result<Option<Open>, Failure>;

    /// Creates a durable replica at `mark` in the empty `dir`, from `image` or else with the initial state.
    fn create(
        &self,
        dir: &Path,
        mark: Mark,
        image: Option<&mut ImageReader<'_>>,
    ) -> Result<Box<dyn Machine>, Failure>;
}

/// Data that is open, with its position.
pub(crate) struct Open {
    pub(crate) machine: Box<dyn Machine>,
    pub(crate) mark: Mark,
}

/// Open replica. Its methods block.
pub(crate) trait Machine: Send + Sync {
    /// Returns an answer for each command. After a failure the replica must be dropped.
    fn apply(&mut self, commands: &[Command], mark: Mark) -> Result<Vec<Answer>, Failure>;

    fn query(&self, query: &[u8]) -> Result<Vec<u8>, Failure>;

    /// Makes the replica, which is at `mark`, durable.
    fn sync(&self, mark: Mark) -> Result<(), Failure>;

    /// Bytes that [`Self::sync`] writes, however little has changed.
    fn sync_bytes(&self) -> u64;

    /// Content of an image of the replica as it is now.
    fn image(&self) -> Result<Content, Failure>;

    /// Bytes that are equal on equal replicas.
    fn comparable(&self) -> Result<Content, Failure>;
}

/// Function that writes bytes while the replica goes on.
pub(crate) type Content = Box<dyn FnOnce(&mut dyn Write) -> Result<(), Failure> + Send>;

/// Answer to a command.
pub(crate) struct Answer {
    /// `None` if it cannot be encoded.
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

/// Failure of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    message: String,
    /// Whether the program has panicked, which another attempt would repeat.
    pub(crate) is_panic: bool,
}

impl Failure {
    /// Failure that is not the program's.
    pub(crate) fn new(message: impl fmt::Display) -> Self {
        Self {
            message: message.to_string(),
            is_panic: false,
        }
    }

    pub(crate) fn of_file(path: &Path, error: impl fmt::Display) -> Self {
        Self::new(format!("{}: {error}", path.display()))
    }

    /// Failure of the program's `method`. Its text stays on one line.
    fn of_program(method: &str, text: &str, is_panic: bool) -> Self {
        let text = text
            .chars()
            .map(|char| if char.is_control() { ' ' } else { char });
        let text: String = text.take(MAX_CAUSE_CHARS).collect();
        let verb = if is_panic { "panicked" } else { "failed" };
        Self {
            message: format!("the program's `{method}` {verb}: {text}"),
            is_panic,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Runs the program's `method`, and turns its error or panic into a failure that names it.
pub(super) fn run<T>(method: &str, work: impl FnOnce() -> Result<T, BoxError>) -> Result<T, Failure> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|error| Failure::of_program(method, &error.to_string(), false)),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Err(Failure::of_program(method, text.unwrap_or("no message"), true))
        }
    }
}

pub(super) fn command<M: Messages>(
    version: u32,
    bytes: &[u8],
    origin: Origin,
) -> Result<M::Command, Failure> {
    let method = if version < M::VERSION {
        "upgrade_command"
    } else {
        "Command::deserialize"
    };
    run(method, || decode_command::<M>(version, bytes, origin))
}

/// Refuses an image that a later version has written.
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
