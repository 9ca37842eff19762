//! [`Reread`]: decides which of the files that a run takes over from earlier backups it checks for damage. Pure.
//!
//! Reading all files in every run would make the cost of a backup follow all records, and not the new ones. So the files of
//! a large directory are divided into *shares*, and each run of a partition reads the next share. There are never more shares
//! than versions are kept. Their number is a power of two, so that no file misses its turn when the directory grows.

use std::num::NonZeroUsize;

use rivven_types::internal::SplitMix64;

use crate::manifest::SavedFile;

/// Size up to which a directory is read whole in every run.
const SHARE_BYTES: u64 = 1 << 30;

/// Maximum number of shares of a directory that keeps all versions.
const SHARES_WITHOUT_KEEP: u64 = 8;

#[derive(Clone, Copy, Debug)]
pub(super) struct Reread {
    shares: u64,
}

impl Reread {
    /// `bytes` is the size of the files that the run may take over.
    pub(super) fn new(bytes: u64, keep: Option<NonZeroUsize>) -> Self {
        let most = keep.map_or(SHARES_WITHOUT_KEEP, |keep| 1 << keep.ilog2());
        Self {
            shares: bytes.div_ceil(SHARE_BYTES).next_power_of_two().min(most),
        }
    }

    /// Whether `file` is read by the run that follows `runs` others of its partition.
    pub(super) const fn is_due(self, file: &SavedFile, runs: u64) -> bool {
        let partition = SplitMix64::mix(file.topic.0) ^ file.partition as u64;
        let turn = SplitMix64::mix(SplitMix64::mix(partition) ^ file.offsets.start);
        turn % self.shares == runs % self.shares
    }
}

#[cfg(test)]
mod tests {
    use rivven_cluster::TopicId;

    use super::*;

    fn file(start: u64) -> SavedFile {
        SavedFile {
            topic: TopicId(3),
            partition: 1,
            offsets: start..start + 1,
            created_ms: 0,
            bytes: 0,
            crc32c: 0,
            sha256: None,
        }
    }

    #[test]
    fn every_file_is_read_within_keep_runs_while_the_directory_grows() {
        for keep in [1, 2, 3, 7, 48] {
            let reread = |run: u64| Reread::new(run * SHARE_BYTES / 2, NonZeroUsize::new(keep));
            for file in (0..50).map(file) {
                let reads = Vec::from_iter((0..300).map(|run| reread(run).is_due(&file, run)));
                assert!(reads.windows(keep).all(|runs| runs.contains(&true)), "{keep}");
            }
        }
    }

    #[test]
    fn a_run_reads_all_of_a_small_directory_and_a_share_of_a_large_one() {
        let read = |bytes| {
            let reread = Reread::new(bytes, NonZeroUsize::new(7));
            (0..1_000).filter(|start| reread.is_due(&file(*start), 5)).count()
        };
        assert_eq!(read(SHARE_BYTES), 1_000);
        assert!((200..300).contains(&read(100 * SHARE_BYTES)));
    }
}
