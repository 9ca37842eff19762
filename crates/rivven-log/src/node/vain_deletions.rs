//! [`Baseline`]: the store before deletions that have freed nothing. A file keeps it, because operators restart an unhealthy
//! node, and the node would then advise the next deletion.

use std::{io, path::Path};

use rivven_cluster::disk;

const FILE: &str = "vain-deletions";

/// Sizes with which the effect of later deletions is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Baseline {
    pub(super) used: u64,
    pub(super) free: u64,
    /// Whether `free` is the space within a quota, which cannot be compared with that of the volume.
    pub(super) has_hidden_limit: bool,
}

impl Baseline {
    /// Reads the file in the store `dir`. `None` if it is missing or damaged. Blocks.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        let text = String::from_utf8(disk::read(&dir.join(FILE), 128).ok()?).ok()?;
        let mut words = text.split_whitespace();
        Some(Self {
            used: words.next()?.parse().ok()?,
            free: words.next()?.parse().ok()?,
            has_hidden_limit: words.next()?.parse().ok()?,
        })
    }

    /// Replaces the file in the store `dir`, or removes it for `None`. Blocks.
    pub(super) fn write(dir: &Path, baseline: Option<Self>) -> io::Result<()> {
        let path = dir.join(FILE);
        let Some(baseline) = baseline else {
            return disk::remove(&path);
        };
        let line = format!(
            "{} {} {}\n",
            baseline.used, baseline.free, baseline.has_hidden_limit
        );
        disk::replace(&path, line.as_bytes(), 0o600)
    }
}
