//! [`Error`]: the one error type that a program needs, into which every error of this project converts.

use std::fmt;

use rivven_transport::Outcome;
use rivven_types::{ErrorClass, Explain, Explanation};

/// Any error. Handlers and jobs return it, so that `?` works on every result.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Result of a handler or a job. With [`Error`] as its second type, it is the result of an operation on the cluster.
pub type Result<T, E = BoxError> = std::result::Result<T, E>;

/// Failure of an operation on the cluster. Every other error of this project converts into it.
///
/// | Question | Method |
/// |---|---|
/// | May the operation have taken effect? | [`Self::outcome`] |
/// | Can a retry help? Which HTTP status fits? | [`Self::kind`] |
/// | Which error is it exactly? | [`Self::code`] |
#[derive(Clone, PartialEq, Eq)]
pub struct Error(Box<Explanation>);

impl Error {
    /// Creates an error with a code of your own, such as `sold-out`. If a handler returns it, the caller gets that code.
    pub fn new(code: impl Into<String>, cause: impl fmt::Display) -> Self {
        let explanation = Explanation::from_message(&code.into(), &cause.to_string());
        Self(Box::new(explanation))
    }

    /// Sets the advice that follows the cause in the message.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl fmt::Display) -> Self {
        self.0.remedy = Some(remedy.to_string());
        self
    }

    /// Kind of the error. It is [`ErrorClass::Unknown`] whenever the outcome is unknown.
    #[must_use]
    pub fn kind(&self) -> ErrorClass {
        self.0.class
    }

    /// Stable code in kebab case. `rivven-node explain CODE` describes those of the library.
    #[must_use]
    pub fn code(&self) -> &str {
        &self.0.code
    }

    /// Whether the operation may have taken effect, in any of its attempts.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self.kind() == ErrorClass::Unknown {
            true => Outcome::Unknown,
            false => Outcome::NotDone,
        }
    }

    /// Code, cause and remedy as fields.
    #[must_use]
    pub fn explain(&self) -> Explanation {
        (*self.0).clone()
    }
}

// `Error` does not implement the trait `Explain`, because this conversion would then overlap with `From<T> for T`.
impl<E: Explain> From<E> for Error {
    fn from(error: E) -> Self {
        Self(Box::new(error.explain()))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// One line for people, because `main` and `unwrap` print this form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self} ({})", self.code())
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use rivven_transport::CallError;

    use super::*;
    use crate::error::WriteError;

    #[test]
    fn a_converted_error_keeps_its_code_and_its_outcome() {
        let check =
            |error: Error, code: &str, outcome| assert_eq!((error.code(), error.outcome()), (code, outcome));
        check(CallError::Deadline.into(), "deadline", Outcome::Unknown);
        check(WriteError::Overloaded.into(), "overloaded", Outcome::NotDone);
        let cause = String::new();
        check(
            WriteError::SessionLost { cause }.into(),
            "session-lost",
            Outcome::Unknown,
        );
    }

    #[test]
    fn the_debug_form_is_the_message_and_the_code() {
        let error = Error::new("sold-out", "no tea is left").with_remedy("order coffee");
        assert_eq!(format!("{error:?}"), "no tea is left; order coffee (sold-out)");
    }
}
