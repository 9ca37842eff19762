//! [`ensure_invariant`]: stops a writer before a defect of its own damages stored data.

extern crate std;

use std::{format, io};

/// Checks a `rule` that holds unless the caller has a defect. Call it before the write that depends on the rule.
///
/// # Errors
/// If the rule is broken. A store treats the error like a failed write, and so acknowledges nothing further.
///
/// # Panics
/// In place of the error, in a build with debug assertions. A test would otherwise take the defect for a disk fault.
#[inline]
#[track_caller]
pub fn ensure_invariant(holds: bool, rule: &'static str) -> io::Result<()> {
    debug_assert!(holds, "broken invariant: {rule}");
    if holds { Ok(()) } else { Err(broken(rule)) }
}

#[cold]
fn broken(rule: &str) -> io::Error {
    io::Error::other(format!(
        "a defect of this program has broken an invariant, so nothing is written: {rule}; restart the node, and report this message"
    ))
}
