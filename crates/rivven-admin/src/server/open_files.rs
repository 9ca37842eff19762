//! Limits that grow with the number of files that the process may open.

/// Maximum number of concurrent watches over HTTP. A process that may open fewer than 9,216 files serves fewer, and at
/// least 64. While all run, a caller with fewer of them than another takes the place of the other's oldest.
pub const MAX_WATCHES: usize = 4_096;

/// Usual limit of open files. It suffices for the files of a node and the smallest limits of both its servers.
const BASE_FILES: usize = 1_024;

/// Limits that depend on the limit of open files. They leave a quarter of the further files to the rest of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileBudget {
    /// Maximum number of watches.
    pub(crate) watches: usize,
    /// Maximum number of other connections with a credential, per server.
    pub(super) holders: usize,
}

impl FileBudget {
    pub(crate) fn of_process() -> Self {
        Self::of(rivven_cluster::disk::max_open_files())
    }

    fn of(files: usize) -> Self {
        let spare = files.saturating_sub(BASE_FILES);
        Self {
            watches: (spare / 2).clamp(64, MAX_WATCHES),
            holders: (spare / 16).clamp(64, 512),
        }
    }

    /// Maximum number of connections of watches, including those that are closing.
    pub(super) const fn watch_connections(self) -> usize {
        self.watches + self.watches / 8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_grow_with_the_open_files() {
        for (files, watches, holders) in [
            (256, 64, 64),
            (1_024, 64, 64),
            (4_096, 1_536, 192),
            (9_216, MAX_WATCHES, 512),
            (usize::MAX, MAX_WATCHES, 512),
        ] {
            assert_eq!(FileBudget::of(files), FileBudget { watches, holders });
        }
    }
}
