//! [`Code`]: a row of the table of errors.

use alloc::{format, string::String};
use core::fmt;

use super::class::ErrorClass;

/// Stable code of an error, with its class, its meanings and their remedies. [`codes`](crate::codes) has a constant for each.
///
/// A code compares equal to its name, as in `error.code() == codes::NO_LEADER`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Code(pub(crate) &'static Row);

#[derive(PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) class: ErrorClass,
    pub(crate) delivery: Option<Delivery>,
    pub(crate) cases: &'static [Case],
}

/// One situation in which a code occurs. Both texts are Markdown, with links relative to `docs/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Case {
    /// Cause in general terms.
    pub meaning: &'static str,
    /// Remedy in general terms.
    pub remedy: &'static str,
}

/// Statement that the library makes with a code about the fate of a call.
///
/// The handler of a program cannot answer with a code that says "not done", because the handler may have acted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Delivery {
    /// The call has reached no node that would run its handler.
    Undelivered,
    /// A node has refused the call before its handler began.
    Refused,
    /// The handler may have run.
    Handled,
}

/// Codes of one subject: a section of `docs/errors.md`.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Subject {
    /// Name in the marker that the table replaces.
    pub name: &'static str,
    /// Codes, in the order of the table.
    pub codes: &'static [Code],
}

impl Code {
    /// Name in kebab case.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        self.0.name
    }

    /// Class of errors with this code, unless their outcome is unknown.
    #[must_use]
    pub const fn class(self) -> ErrorClass {
        self.0.class
    }

    /// Statement about the fate of a call, if the library makes one with this code.
    #[must_use]
    #[doc(hidden)]
    pub const fn delivery(self) -> Option<Delivery> {
        self.0.delivery
    }

    /// Situations in which the code occurs; at least one.
    #[must_use]
    pub const fn cases(self) -> &'static [Case] {
        self.0.cases
    }

    /// Remedy for an error that has none of its own, as plain text: that of the first case, which is the usual one.
    #[must_use]
    pub fn default_remedy(self) -> String {
        match self.cases() {
            [first, others @ ..] if others.iter().all(|case| case.remedy == first.remedy) => {
                without_links(first.remedy)
            }
            [first, ..] => {
                let remedy = without_links(first.remedy);
                format!("{remedy}. For other causes, see `rivven-node explain {self}`")
            }
            [] => String::new(),
        }
    }
}

/// Replaces each Markdown link by its text, followed by the path of the page in parentheses.
#[must_use]
pub fn without_links(markdown: &str) -> String {
    let mut plain = String::new();
    let mut rest = markdown;
    while let Some((before, after)) = rest.split_once("](")
        && let Some((before, text)) = before.rsplit_once('[')
        && let Some((target, after)) = after.split_once(')')
    {
        plain += &format!("{before}{text} (docs/{target})");
        rest = after;
    }
    plain + rest
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl From<Code> for String {
    fn from(code: Code) -> Self {
        code.as_str().into()
    }
}

macro_rules! compare_with_names {
    ($($text:ty),*) => {$(
        impl PartialEq<Code> for $text {
            fn eq(&self, code: &Code) -> bool {
                self.as_bytes() == code.as_str().as_bytes()
            }
        }

        impl PartialEq<$text> for Code {
            fn eq(&self, name: &$text) -> bool {
                name == self
            }
        }
    )*};
}

compare_with_names!(str, &str, String, &String);
