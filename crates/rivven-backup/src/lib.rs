//! Backups of records. A program calls [`schedule`]; the commands of `rivven-node` do the rest.
//!
#![doc = include_str!("../README.md")]

mod archive;
mod backups;
mod directory;
mod error;
mod loading;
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

pub use scheduled::schedule;

// For the commands of `rivven-node`.
#[doc(hidden)]
pub use self::{
    archive::{Archive, Selection},
    backups::Backups,
    directory::{Listed, list, verify},
    error::ArchiveError,
    loading::order::{COMMAND_KEY, LOAD_DIR, LOAD_KEY, LOAD_LOCK, LoadOrder, OrderedSource, OrderedTopic},
    manifest::{SavedPartition, SavedTopic, TopicInfo},
    omission::Omission,
    options::SaveOptions,
    progress::Progress,
    restore::{RestoreTarget, RestoredTopic},
    save::Saved,
};

/// Number of partitions that are copied at a time. Each partition holds a few chunks in memory.
const AT_ONCE: usize = 8;

/// Maximum size of the batches in one chunk, unless a single batch is larger. A chunk must fit into one call to a leader.
/// Larger chunks are no faster on one machine, and each is in memory twice while it travels.
const CHUNK_BYTES: usize = 640 << 10;
