//! [`Failure`]: an error or a panic of the program, or of the files of its replica.

use std::{
    any::Any,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use crate::state::{BoxError, Messages, Origin, decode_command};

/// A [`Failure`] keeps at most this many characters of the program's error or panic message.
const MAX_CAUSE_CHARS: usize = 500;

/// Failure of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    message: String,
    /// Whether the program has panicked. A retry would panic again.
    pub(crate) is_panic: bool,
    /// If the failed batch of commands included migrations, the version of the newest one.
    pub(crate) migration: Option<u32>,
}

impl Failure {
    /// Failure that was not caused by the program's code.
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

    /// Failure of the program's `method`. Control characters in `text` become spaces, so that the message is one line.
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

/// Runs `work`, which calls the program's `method`. Turns an error or a panic into a `Failure` that names the method.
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
