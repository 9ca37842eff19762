//! [`Failure`]: an error or a panic of the program, or of the files of its replica.

use std::{
    any::Any,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use crate::state::{BoxError, Messages, Origin, decode_command};

/// Maximum length in characters of the program's text in a [`Failure`].
const MAX_CAUSE_CHARS: usize = 500;

/// Failure of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    message: String,
    /// Whether the program has panicked, which another attempt would repeat.
    pub(crate) is_panic: bool,
    /// Version whose migration was being applied.
    pub(crate) migration: Option<u32>,
}

impl Failure {
    /// Failure that is not the program's.
    pub(crate) fn new(message: impl fmt::Display) -> Self {
        Self {
            message: message.to_string(),
            is_panic: false,
            migration: None,
        }
    }

    pub(crate) fn of_file(path: &Path, error: impl fmt::Display) -> Self {
        Self::new(format!("{}: {error}", path.display()))
    }

    pub(super) fn of_panic(method: &str, panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Self::of_program(method, text.unwrap_or("no message"), true)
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
            migration: None,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(version) = self.migration {
            write!(f, "with the migration to version {version}, ")?;
        }
        f.write_str(&self.message)
    }
}

/// Runs the program's `method`, and turns its error or panic into a failure that names it.
pub(super) fn run<T>(method: &str, work: impl FnOnce() -> Result<T, BoxError>) -> Result<T, Failure> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|error| Failure::of_program(method, &error.to_string(), false)),
        Err(panic) => Err(Failure::of_panic(method, &*panic)),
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
