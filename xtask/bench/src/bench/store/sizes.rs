//! Sizes that are the same for the log and for its references.

/// Size of a command, in bytes.
pub(super) const COMMAND_BYTES: usize = 256;

/// Number of entries in each log before a measurement, so that no empty tree is measured.
pub(super) const PRELOAD: u64 = 40_000;

/// Size of the page cache, in bytes, for both databases.
pub(super) const CACHE_BYTES: usize = 16 << 20;
