//! [`Explanation`]: one error with its code, its cause and its remedy as fields.

use alloc::{
    format,
    string::{String, ToString as _},
};
use core::fmt;

use super::{class::ErrorClass, code::Code, codes};

/// Error type that gives its code, its cause and its remedy apart.
pub trait Explain {
    /// Code, cause and remedy of this error.
    fn explain(&self) -> Explanation;
}

/// One error with its code, its cause and its remedy. It displays as "cause; remedy".
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Explanation {
    /// Stable code in kebab case.
    pub code: String,
    /// Class of the code, or [`ErrorClass::Unknown`] if this request may have taken effect.
    pub class: ErrorClass,
    /// Cause, with the names and figures of this error.
    pub cause: String,
    /// Remedy for this error, if it has its own. See [`Self::remedy_or_default`].
    pub remedy: Option<String>,
}

impl Explanation {
    /// Creates an explanation without a remedy of its own.
    pub fn new(code: Code, cause: impl fmt::Display) -> Self {
        Self {
            code: code.into(),
            class: code.class(),
            cause: cause.to_string(),
            remedy: None,
        }
    }

    /// Creates an explanation from a code and a text that a peer or a program has sent.
    ///
    /// The whole text is the cause, unless it ends with a remedy that the table has for the code.
    pub fn from_message(code: &str, message: &str) -> Self {
        let listed = codes::find(code);
        let cases = listed.map_or(&[][..], Code::cases);
        let known = cases.iter().find_map(|case| {
            let cause = message.strip_suffix(case.remedy)?.strip_suffix("; ")?;
            Some((cause, case.remedy))
        });
        Self {
            code: code.into(),
            class: listed.map_or(ErrorClass::OF_UNLISTED_CODE, Code::class),
            cause: known.map_or(message, |(cause, _)| cause).into(),
            remedy: known.map(|(_, remedy)| remedy.into()),
        }
    }

    /// Sets the remedy.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl fmt::Display) -> Self {
        self.remedy = Some(remedy.to_string());
        self
    }

    /// Adds a further step to the remedy.
    #[must_use]
    pub fn and_remedy(self, step: impl fmt::Display) -> Self {
        match self.remedy.clone() {
            Some(first) => self.with_remedy(format_args!("{first}; {step}")),
            None => self.with_remedy(step),
        }
    }

    /// Puts `context` in front of the cause, with nothing between them.
    #[must_use]
    pub fn after(mut self, context: impl fmt::Display) -> Self {
        self.cause = format!("{context}{}", self.cause);
        self
    }

    /// Appends the cause of `inner` to the cause, with nothing between them, and takes its remedy.
    #[must_use]
    pub fn because(mut self, inner: Self) -> Self {
        self.cause += &inner.cause;
        self.remedy = inner.remedy;
        self
    }

    /// Sets the class by the outcome of the request, which only the error itself knows.
    #[must_use]
    pub fn with_outcome(mut self, may_have_happened: bool) -> Self {
        if may_have_happened {
            self.class = ErrorClass::Unknown;
        } else if self.class == ErrorClass::Unknown {
            self.class = ErrorClass::Unavailable;
        }
        self
    }

    /// Stable code in kebab case.
    #[must_use]
    pub fn code(&self) -> &str {
        &self.code
    }

    /// Remedy of this error, or else that of its code. `None` only for a code that the table lacks.
    #[must_use]
    pub fn remedy_or_default(&self) -> Option<String> {
        let default = || codes::find(&self.code).map(Code::default_remedy);
        self.remedy.clone().or_else(default)
    }
}

impl Explain for Explanation {
    fn explain(&self) -> Explanation {
        self.clone()
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        match &self.remedy {
            Some(remedy) => write!(f, "; {remedy}"),
            None => Ok(()),
        }
    }
}

impl core::error::Error for Explanation {}
