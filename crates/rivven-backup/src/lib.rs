//! Backups of records.
//!
//! | Task | Start with |
//! |---|---|
//! | Save on the schedule of a node | [`schedule`] |
//! | Save to a directory or a stream | [`Backups::save`], [`Backups::save_to`] |
//! | List and verify without a cluster | [`list`], [`verify`], [`Archive`] |
//! | Restore | [`Backups::restore`] |
//!
#![doc = include_str!("../README.md")]

mod archive;
mod backups;
mod directory;
mod error;
mod manifest;
mod omission;
mod options;
mod progress;
mod restore;
mod save;
mod scheduled;
mod signature;
mod stream;
#[cfg(test)]
mod tests;

pub use archive::{Archive, Selection};
pub use backups::Backups;
pub use directory::{Listed, list, verify};
pub use error::ArchiveError;
pub use manifest::{SavedPartition, SavedTopic, TopicInfo};
pub use omission::Omission;
pub use options::SaveOptions;
pub use progress::Progress;
pub use restore::{RestoreTarget, RestoredTopic};
pub use save::Saved;
pub use scheduled::schedule;

/// Number of partitions that are copied at a time. Each partition holds a few chunks in memory.
const AT_ONCE: usize = 8;

/// Maximum size of the batches in one chunk, unless a single batch is larger. A chunk must fit into one call to a leader.
/// Larger chunks are no faster on one machine, and each is in memory twice while it travels.
const CHUNK_BYTES: usize = 640 << 10;
