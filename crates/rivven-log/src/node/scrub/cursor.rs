//! [`CursorFile`]: saves how far an unfinished scrub has read, so that the scrub can resume there.
//!
//! The file affects only the order in which the next pass reads. So a wrong, missing or unwritable file does no harm.

use std::{io, path::Path, sync::Arc};

use rivven_cluster::{TopicId, disk};
use tokio::time::Instant;

use crate::{node::state::Node, store::Key};

/// Name of the file in the directory of the store.
const NAME: &str = "scrub";

/// Maximum size of a valid cursor file.
const MAX_BYTES: u64 = 64;

/// Next record that the scrub will read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    pub(super) key: Key,
    pub(super) offset: u64,
}

impl Cursor {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let (replica, offset) = std::str::from_utf8(bytes).ok()?.trim_end().split_once(' ')?;
        let (topic, partition) = replica.split_once('-')?;
        Some(Self {
            key: (TopicId(topic.parse().ok()?), partition.parse().ok()?),
            offset: offset.parse().ok()?,
        })
    }
}

pub(super) struct CursorFile {
    may_exist: bool,
    /// Time of the last save, or of the beginning of the scrub pass if that is later. The next save is due one upkeep
    /// interval after this time. A pass that is shorter than that interval therefore never writes the file.
    written: Instant,
}

impl CursorFile {
    pub(super) async fn open(node: &Node) -> (Self, Option<Cursor>) {
        let bytes = with_path(node, |path| disk::read(path, MAX_BYTES)).await;
        let file = Self {
            may_exist: bytes.is_some(),
            written: Instant::now(),
        };
        (file, bytes.as_deref().and_then(Cursor::parse))
    }

    pub(super) fn begin_pass(&mut self) {
        self.written = Instant::now();
    }

    /// Saves the cursor, at most once per upkeep interval.
    pub(super) async fn note(&mut self, node: &Node, Cursor { key, offset }: Cursor) {
        if self.written.elapsed() < node.options.upkeep_interval {
            return;
        }
        let (TopicId(topic), partition) = key;
        let replicas = Arc::clone(&node.replicas);
        // If the replica's files were deleted or replaced, another store's directory may now be at this path. Do not
        // write the cursor file into that directory.
        let write = move |path: &Path| match replicas.store.has_lost_files(key) {
            true => Ok(()),
            false => disk::replace(path, format!("{topic}-{partition} {offset}\n").as_bytes(), 0o600),
        };
        with_path(node, write).await;
        self.may_exist = true;
        self.written = Instant::now();
    }

    pub(super) async fn end_pass(&mut self, node: &Node) {
        if self.may_exist {
            self.may_exist = false;
            with_path(node, disk::remove).await;
        }
    }
}

/// Runs `work` with the path of the cursor file, on a blocking thread. Returns `None` after an error, or if the store
/// has no directory.
async fn with_path<T: Send + 'static>(
    node: &Node,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Option<T> {
    let path = node.replicas.store.dir()?.join(NAME);
    let result = node.tasks.blocking(move || work(&path)).await.ok()?;
    result
        .inspect_err(|error| tracing::debug!(%error, "the scrub has no stored place"))
        .ok()
}
