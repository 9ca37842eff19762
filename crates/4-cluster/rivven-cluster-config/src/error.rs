//! [`ConfigError`]: a configuration error and its source position.

mod excerpt;
pub(super) mod origin;

use std::{fmt, path::Path};

use rivven_types::{Code, Explain, Explanation, codes};

use self::{
    excerpt::{Excerpt, abridged},
    origin::Origin,
};

/// Kind of a configuration error. Nothing was started or changed; correct the configuration and try again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigErrorKind {
    /// The file is missing, not readable for this user, too long, or not UTF-8.
    Unreadable,
    /// The text is not YAML.
    Syntax,
    /// The key names no setting.
    UnknownKey,
    /// A setting occurs twice in one mapping.
    DuplicateKey,
    /// The value has the wrong type: text for a number, a list for an address.
    WrongType,
    /// The value has the right type, but is out of range or conflicts with other settings.
    InvalidValue,
    /// A required setting is missing.
    MissingKey,
}

impl ConfigErrorKind {
    /// Stable code in kebab case.
    #[must_use]
    pub const fn code(self) -> &'static str {
        self.row().as_str()
    }

    const fn row(self) -> Code {
        match self {
            Self::Unreadable => codes::CONFIG_UNREADABLE,
            Self::Syntax => codes::CONFIG_SYNTAX,
            Self::UnknownKey => codes::CONFIG_UNKNOWN_KEY,
            Self::DuplicateKey => codes::CONFIG_DUPLICATE_KEY,
            Self::WrongType => codes::CONFIG_WRONG_TYPE,
            Self::InvalidValue => codes::CONFIG_INVALID_VALUE,
            Self::MissingKey => codes::CONFIG_MISSING_KEY,
        }
    }
}

/// Configuration error. `Display` shows its position like a compiler: line, column, caret, help.
#[derive(Clone, PartialEq)]
pub struct ConfigError(Box<Diagnostic>);

#[derive(Clone, Debug, PartialEq)]
struct Diagnostic {
    kind: ConfigErrorKind,
    message: String,
    origin: Origin,
    help: Vec<String>,
    /// Whether the value may be a secret, so that only its position is shown.
    is_private: bool,
}

impl ConfigError {
    pub(super) fn new(kind: ConfigErrorKind, origin: Origin, message: impl Into<String>) -> Self {
        Self(Box::new(Diagnostic {
            kind,
            message: abridged(&message.into()).into_owned(),
            origin,
            help: Vec::new(),
            is_private: false,
        }))
    }

    pub(super) fn unreadable(path: &Path, cause: &dyn fmt::Display) -> Self {
        let message = format!("cannot read {}: {cause}", path.display());
        Self::new(ConfigErrorKind::Unreadable, Origin::Unknown, message)
            .help("name a file that this user may read, and save it as UTF-8")
    }

    pub(super) fn help(mut self, help: impl Into<String>) -> Self {
        self.0.help.push(abridged(&help.into()).into_owned());
        self
    }

    /// Shows the position without the line of the file, or the value of the variable.
    pub(super) fn private(mut self) -> Self {
        self.0.is_private = true;
        self
    }

    /// Kind of the error.
    #[must_use]
    pub fn kind(&self) -> ConfigErrorKind {
        self.0.kind
    }

    /// Stable code in kebab case.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.0.kind.code()
    }

    /// Line and column in the file, counted in characters from 1, if the error is in a file.
    #[must_use]
    pub fn line_column(&self) -> Option<(usize, usize)> {
        match &self.0.origin {
            Origin::File { line, column, .. } => Some((*line, *column)),
            Origin::Unknown | Origin::Variable { .. } | Origin::Flag { .. } => None,
        }
    }
}

impl Explain for ConfigError {
    fn explain(&self) -> Explanation {
        let Diagnostic {
            kind,
            message,
            origin,
            help,
            ..
        } = &*self.0;
        let source = match origin {
            Origin::Unknown => String::new(),
            Origin::File {
                file, line, column, ..
            } => format!("{}:{line}:{column}: ", file.name),
            Origin::Variable { name, .. } | Origin::Flag { name, .. } => format!("{name}: "),
        };
        let cause = Explanation::new(kind.row(), message).after(source);
        help.iter().fold(cause, Explanation::and_remedy)
    }
}

impl fmt::Debug for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `main() -> Result<(), Box<dyn Error>>` prints the `Debug` form, so it must be readable.
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for ConfigError {}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Diagnostic {
            message,
            origin,
            help,
            is_private,
            ..
        } = &*self.0;
        write!(f, "{message} ({})", self.code())?;
        let mut gutter = 1;
        match origin {
            Origin::Unknown => {}
            Origin::File {
                file, line, column, ..
            } if *is_private => write!(f, "\n --> {}:{line}:{column}", file.name)?,
            Origin::Variable { name, .. } if *is_private => write!(f, "\n --> environment variable {name}")?,
            Origin::File {
                file,
                line,
                column,
                width,
            } => {
                gutter = line.to_string().len();
                write!(f, "\n{:gutter$}--> {}:{line}:{column}", "", file.name)?;
                write!(f, "\n{:gutter$} |", "")?;
                let Excerpt { text, indent, width } = Excerpt::new(file.line(*line), *column, *width);
                write!(f, "\n{line} | {text}")?;
                write!(f, "\n{:gutter$} | {:indent$}{}", "", "", "^".repeat(width))?;
            }
            Origin::Variable { name, value } => {
                write!(f, "\n --> environment variable {name}={}", abridged(value))?;
            }
            Origin::Flag { name, value } => write!(f, "\n --> {name} {}", abridged(value))?,
        }
        for line in help {
            write!(f, "\n{:gutter$} = help: {line}", "")?;
        }
        Ok(())
    }
}
