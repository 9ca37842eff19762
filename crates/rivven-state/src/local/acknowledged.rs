//! [`Acknowledged`]: an upper bound on the command indexes that this node has acknowledged to callers.
//!
//! After a crash, a replica restarts at its last sync, so its index does not show which commands it had acknowledged.
//! Recording each acknowledgement would cost a disk write per command. The node keeps an upper *bound* instead, which
//! is the higher of two values:
//!
//! - For the running process: the highest index that the process has applied.
//! - For earlier processes: the end of the group's log when the running process first reaches a leader. Every
//!   acknowledged command is committed, and is therefore in that log. Until a leader is reached, this value is unknown.
//!
//! The end of the log can be too high: a command that the replica failed to apply is in the log too, and would look
//! acknowledged after a restart. A replica therefore writes its bound to a file when it stops at a failed command or
//! shuts down. The next process uses the bound from the file if that bound is lower than the end of the log.
//!
//! The replica removes the file before it acknowledges a command beyond the stored bound.
//!
//! Only the process that starts directly after the writer trusts the file. Any process in between could have been an
//! older release, which acknowledges commands without removing the file.

use std::{io, path::PathBuf, sync::Mutex};

use rivven_cluster::{disk, transport::LocalIdentity};
use rivven_types::internal::lock;

const FILE: &str = "acknowledged";

/// Maximum size of the file in bytes.
const MAX_FILE_BYTES: u64 = 256;

#[derive(Default)]
struct Bound {
    generation: u64,
    /// Highest index that earlier processes of this node may have acknowledged. `None` until that is known.
    earlier: Option<u64>,
    /// Highest command index that this process has applied itself, or knows another node to have applied.
    applied: u64,
    /// Index that this process has written, or is writing, to the file `acknowledged`. A failed write sets the index to
    /// 0. `None` if this process has not written the file, or has removed it since.
    stored: Option<u64>,
}

impl Bound {
    fn highest(&self) -> Option<u64> {
        self.earlier.map(|earlier| earlier.max(self.applied))
    }
}

pub(crate) struct Acknowledged {
    /// Directory of the state.
    dir: PathBuf,
    node: LocalIdentity,
    bound: Mutex<Bound>,
}

impl Acknowledged {
    pub(super) fn new(dir: PathBuf, node: LocalIdentity) -> Self {
        Self {
            dir,
            node,
            bound: Mutex::default(),
        }
    }

    /// Highest command index that this node may have acknowledged in the Raft group with the number `generation`.
    /// Returns `None` if that index is unknown. The caller must then assume that the node may have acknowledged any
    /// command.
    pub(crate) fn highest(&self, generation: u64) -> Option<u64> {
        let bound = lock(&self.bound);
        bound.highest().filter(|_| bound.generation == generation)
    }

    /// Records that this node did not acknowledge any command beyond `index` before its last restart.
    pub(crate) fn limit_earlier(&self, generation: u64, index: u64) {
        self.change(generation, |bound| {
            bound.earlier = Some(bound.earlier.map_or(index, |earlier| earlier.min(index)));
        });
    }

    /// Records that the command `index` was applied.
    ///
    /// Returns `true` if the file `acknowledged` is now outdated, because it holds a lower index. The caller must then
    /// call [`Self::remove_file`] before it acknowledges the command.
    pub(crate) fn raise(&self, generation: u64, index: u64) -> bool {
        let is_outdated = self.change(generation, |bound| {
            bound.applied = bound.applied.max(index);
            bound.stored.is_some_and(|stored| stored < index)
        });
        is_outdated.unwrap_or(false)
    }

    /// Loads the highest index that this node may have acknowledged before its last restart. Does nothing unless the
    /// previous process has stored that index in the file `acknowledged`. Blocks.
    pub(crate) fn read_file(&self, generation: u64) {
        let bytes = disk::read(&self.dir.join(FILE), MAX_FILE_BYTES).unwrap_or_default();
        let previous_start = self.node.boot_epoch.0.saturating_sub(1);
        if let Some(index) = decode(&bytes, &self.header(generation, previous_start)) {
            self.limit_earlier(generation, index);
        }
    }

    /// Stores the highest index that this node may have acknowledged in the file `acknowledged`, for use after a
    /// restart. If the write fails, the restarted node assumes a higher index. Blocks.
    pub(crate) fn write_file(&self) {
        let mut bound = lock(&self.bound);
        let Some(index) = bound.highest().filter(|index| bound.stored != Some(*index)) else {
            return;
        };
        // Set `stored` before the write. Even a write that fails may create the file, and the file is removed later
        // only if `stored` is set.
        bound.stored = Some(index);
        let header = self.header(bound.generation, self.node.boot_epoch.0);
        drop(bound);
        if disk::replace(&self.dir.join(FILE), &encode(&header, index), 0o600).is_err() {
            // After a failed write, the file may still hold an older index that is too low. Setting `stored` to 0 makes
            // the replica remove the file before it acknowledges the next command, so that a restart does not rely on
            // the old index.
            lock(&self.bound).stored = Some(0);
        }
    }

    /// Durably removes the file `acknowledged`, so that a restarted node does not rely on the index in that file.
    /// Blocks.
    pub(crate) fn remove_file(&self) -> io::Result<()> {
        if disk::exists(&self.dir)? {
            disk::remove(&self.dir.join(FILE))?;
            disk::sync_dir(&self.dir)?;
        }
        lock(&self.bound).stored = None;
        Ok(())
    }

    fn header(&self, generation: u64, boot_epoch: u64) -> String {
        format!("1 {} {boot_epoch} {generation} ", self.node.instance)
    }

    /// Runs `change` on the `Bound` of the Raft group with the number `generation`. If the state already has a newer
    /// Raft group, does nothing and returns `None`.
    fn change<T>(&self, generation: u64, change: impl FnOnce(&mut Bound) -> T) -> Option<T> {
        let mut bound = lock(&self.bound);
        if bound.generation < generation {
            *bound = Bound {
                generation,
                ..Bound::default()
            };
        }
        (bound.generation == generation).then(|| change(&mut bound))
    }
}

fn encode(header: &str, index: u64) -> Vec<u8> {
    let text = format!("{header}{index}");
    format!("{text} {:08x}", crc32c::crc32c(text.as_bytes())).into_bytes()
}

/// Returns the index that is stored in `bytes`. `None` unless the bytes begin with `header` and their checksum is
/// right.
fn decode(bytes: &[u8], header: &str) -> Option<u64> {
    let (index, _checksum) = str::from_utf8(bytes)
        .ok()?
        .strip_prefix(header)?
        .split_once(' ')?;
    let index = index.parse().ok()?;
    (encode(header, index) == bytes).then_some(index)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rivven_types::{BootEpoch, ClusterId, InstanceId};

    use super::*;

    fn start(dir: &Path, instance: u8, boot_epoch: u64) -> Acknowledged {
        let node = LocalIdentity {
            cluster: ClusterId::from_bytes([1; 16]),
            node: 1,
            instance: InstanceId::from_bytes([instance; 16]),
            boot_epoch: BootEpoch(boot_epoch),
        };
        Acknowledged::new(dir.to_owned(), node)
    }

    #[test]
    fn the_bound_covers_earlier_starts_and_this_one_within_one_generation() {
        let acknowledged = start(Path::new("unused"), 1, 1);
        acknowledged.raise(1, 5);
        assert_eq!(acknowledged.highest(1), None);
        for index in [9, 7, 8] {
            acknowledged.limit_earlier(1, index);
        }
        assert_eq!(acknowledged.highest(1), Some(7));
        acknowledged.raise(1, 12);
        assert_eq!(acknowledged.highest(1), Some(12));
        assert_eq!(acknowledged.highest(2), None);

        acknowledged.limit_earlier(2, 3);
        acknowledged.raise(1, 20);
        assert_eq!(acknowledged.highest(1), None);
        assert_eq!(acknowledged.highest(2), Some(3));
    }

    #[test]
    fn a_stored_bound_counts_only_for_the_next_start_and_until_it_is_exceeded() {
        let temp = tempfile::tempdir().unwrap();
        let bound_at = |instance: u8, boot_epoch: u64, generation: u64| {
            let restarted = start(temp.path(), instance, boot_epoch);
            restarted.read_file(generation);
            restarted.highest(generation)
        };
        let stopped = start(temp.path(), 1, 3);
        stopped.limit_earlier(1, 57);
        stopped.write_file();
        assert_eq!(bound_at(1, 4, 1), Some(57));
        assert_eq!(bound_at(1, 5, 1), None, "two starts later");
        assert_eq!(bound_at(2, 4, 1), None, "another data directory");
        assert_eq!(bound_at(1, 4, 2), None, "another generation");

        assert!(!stopped.raise(1, 57));
        assert!(stopped.raise(1, 58));
        stopped.remove_file().unwrap();
        assert_eq!(bound_at(1, 4, 1), None);
        assert!(!stopped.raise(1, 59));
    }

    #[test]
    fn only_an_intact_file_of_the_expected_start_counts() {
        let bytes = encode("1 ab 3 1 ", 57);
        assert!(bytes.starts_with(b"1 ab 3 1 57 "));
        assert_eq!(decode(&bytes, "1 ab 3 1 "), Some(57));
        assert_eq!(decode(&bytes, "1 ab 4 1 "), None);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged, "1 ab 3 1 "), None);
            assert_eq!(decode(&bytes[..at], "1 ab 3 1 "), None);
        }
    }
}
