//! Refusal of a command, with a stable code.

use std::fmt;

use rivven_types::{Explain, Explanation};
use serde::{Deserialize, Serialize};

/// Refusal of a command before it was proposed. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Stable code in kebab case.
    pub code: String,
    /// Cause and remedy, for people.
    pub message: String,
}

impl Refusal {
    /// Creates a refusal with a code and a message.
    pub fn new(code: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
        }
    }

    /// Stable code in kebab case.
    #[must_use]
    pub fn code(&self) -> &str {
        &self.code
    }

    /// The refusal with its code only, which is the same in every release.
    #[must_use]
    pub fn without_text(&self) -> Self {
        Self::new(self.code.clone(), "")
    }
}

impl Explain for Refusal {
    fn explain(&self) -> Explanation {
        Explanation::from_message(&self.code, &self.message)
    }
}

impl From<Explanation> for Refusal {
    fn from(explanation: Explanation) -> Self {
        let message = explanation.to_string();
        Self::new(explanation.code, message)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.message, self.code)
    }
}
