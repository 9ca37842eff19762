//! [`FailedAttempts`]: gives a repeated call the outcome of all its attempts.

use super::{CallError, Outcome};

/// Failed attempts of one call. The call is "not done" only if each of them is.
#[derive(Clone, Debug, Default)]
pub struct FailedAttempts {
    /// Error of the last attempt with an unknown outcome.
    unknown: Option<CallError>,
}

impl FailedAttempts {
    /// Creates the record of a call without attempts.
    #[must_use]
    pub const fn new() -> Self {
        Self { unknown: None }
    }

    /// Records an attempt that has failed with `error`.
    pub fn record(&mut self, error: &CallError) {
        if error.outcome() == Outcome::Unknown {
            self.unknown = Some(error.clone());
        }
    }

    /// Whether any recorded attempt may have had an effect.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self.unknown {
            Some(_) => Outcome::Unknown,
            None => Outcome::NotDone,
        }
    }

    /// Error of the whole call, which has ended with `last`: that of the last attempt that may have had an effect, or
    /// else `last`.
    #[must_use]
    pub fn error(&self, last: CallError) -> CallError {
        match (&self.unknown, last.outcome()) {
            (Some(earlier), Outcome::NotDone) => earlier.clone(),
            (None, _) | (_, Outcome::Unknown) => last,
        }
    }
}
