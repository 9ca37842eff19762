//! Standard output of the scenarios.

use std::io::Write as _;

/// Writes a line to standard output, and ignores errors.
pub(super) fn say(text: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{text}");
}
