//! [`Fault`]: the error of a section on its way through serde, which knows no positions.

use std::fmt;

use serde::de::{self, Expected, Unexpected};

use crate::{ConfigError, ConfigErrorKind, error::origin::Origin};

/// Mistake in a section. The innermost value that it passes gives it its position.
#[derive(Debug)]
pub(super) enum Fault {
    /// A mapping lacks this key.
    Missing(&'static str),
    /// A value is wrong.
    Value { kind: ConfigErrorKind, cause: String },
    /// The position is known.
    Located(ConfigError),
}

impl Fault {
    /// Error at the value `path`, which is written at `origin`, unless the fault has a position already.
    pub(super) fn located(self, path: &str, origin: &Origin) -> ConfigError {
        let (kind, message) = match self {
            Self::Missing(key) => (ConfigErrorKind::MissingKey, format!("`{path}.{key}` is missing")),
            Self::Value { kind, cause } => (kind, format!("`{path}`: {cause}")),
            Self::Located(error) => return error,
        };
        ConfigError::new(kind, origin.clone(), message)
    }
}

impl de::Error for Fault {
    fn custom<T: fmt::Display>(cause: T) -> Self {
        Self::Value {
            kind: ConfigErrorKind::InvalidValue,
            cause: cause.to_string(),
        }
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        // The value itself may be a secret.
        let found = match found {
            Unexpected::Bool(_) => "`true` or `false`",
            Unexpected::Unsigned(_) | Unexpected::Signed(_) | Unexpected::Float(_) => "a number",
            Unexpected::Str(_) | Unexpected::Char(_) => "a text",
            Unexpected::Unit => "nothing",
            Unexpected::Seq => "a list",
            Unexpected::Map => "a mapping",
            _ => "another type",
        };
        Self::Value {
            kind: ConfigErrorKind::WrongType,
            cause: format!("expected {expected}, found {found}"),
        }
    }

    fn invalid_value(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::custom(format_args!("expected {expected}"))
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self::custom(format_args!("expected one of: {}", expected.join(", ")))
    }

    fn missing_field(key: &'static str) -> Self {
        Self::Missing(key)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing(key) => write!(f, "`{key}` is missing"),
            Self::Value { cause, .. } => f.write_str(cause),
            Self::Located(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Fault {}
