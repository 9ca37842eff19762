//! Result of a check of `tidy`.

/// Violation of a convention, or a warning before one.
#[derive(Debug)]
pub(crate) struct Finding {
    /// True if the finding fails the run.
    pub(crate) fatal: bool,
    /// Location, violation and remedy.
    pub(crate) text: String,
}

impl Finding {
    pub(super) fn fatal(text: impl Into<String>) -> Self {
        Self {
            fatal: true,
            text: text.into(),
        }
    }

    pub(super) fn warning(text: impl Into<String>) -> Self {
        Self {
            fatal: false,
            text: text.into(),
        }
    }
}
