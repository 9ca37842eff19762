//! Finds the causes in the messages of nodes before 0.1.5, which send only text.
//!
//! No other code may decide by the words of a message. The phrases here are those of the released nodes, so they never change.

/// Whether a node is silent for this `cause` because the MTU of the path to it is too small.
pub(crate) fn has_small_mtu(cause: &str) -> bool {
    cause.contains("the MTU of the path")
}

/// Whether a node that stops for this `reason` keeps committed entries which its leader lacks.
pub(crate) fn keeps_entries(reason: &str) -> bool {
    reason.contains("This node is intact and stops to keep them")
}

/// Whether a backup with this `failure` has found no directory. A large report has only the first words of the remedy.
pub(crate) fn lacks_directory(failure: &str) -> bool {
    failure.contains("create the directory")
}
