//! [`Error`]: says why a value cannot be encoded or decoded, and in which field.

use std::fmt;

/// Length at which a path takes no further names. It bounds the work for a deeply nested value.
const MAX_PATH_BYTES: usize = 200;

/// Reason why a value cannot be encoded or decoded. Boxed, so that the results of all parts of a value stay small.
#[derive(Debug)]
pub(in crate::calls) struct Error(Box<Parts>);

#[derive(Debug)]
struct Parts {
    /// Names of the fields that lead to the value, with dots between them.
    path: String,
    cause: String,
}

impl Error {
    pub(super) fn new(cause: impl fmt::Display) -> Self {
        Self(Box::new(Parts {
            path: String::new(),
            cause: cause.to_string(),
        }))
    }

    /// Notes that the error has occurred within the field `name`.
    pub(super) fn in_field(mut self, name: &str) -> Self {
        let path = &mut self.0.path;
        if path.len() + name.len() <= MAX_PATH_BYTES {
            *path = match path.is_empty() {
                true => name.to_owned(),
                false => format!("{name}.{path}"),
            };
        }
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Parts { path, cause } = &*self.0;
        match path.is_empty() {
            true => f.write_str(cause),
            false => write!(f, "field {path:?}: {cause}"),
        }
    }
}

impl std::error::Error for Error {}

impl serde::ser::Error for Error {
    fn custom<T: fmt::Display>(cause: T) -> Self {
        Self::new(cause)
    }
}

impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(cause: T) -> Self {
        Self::new(cause)
    }
}
