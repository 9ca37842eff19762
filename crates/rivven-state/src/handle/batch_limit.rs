//! [`BatchLimit`]: the number of commands that a handle sends together.

use crate::wire::{MAX_BATCH, MAX_REPLY_BYTES};

/// Initial batch limit, used until the handle has seen an answer.
const FIRST: usize = 16;

/// After a full batch, the batch limit is multiplied by this factor.
const GROWTH: usize = 4;

/// Maximum number of commands in the next batch.
///
/// A replica caches its latest answers in a fixed amount of memory. If a batch is too large, its later answers evict
/// its earlier answers before those are sent. The size of an answer is not known in advance, so the limit adapts:
///
/// - The limit starts low, and rises only after a batch has reached it.
/// - The answers to a batch should fit into one reply. The limit is therefore at most the maximum size of a reply,
///   divided by the size of the largest answer to the last batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchLimit(usize);

impl Default for BatchLimit {
    fn default() -> Self {
        Self(FIRST)
    }
}

impl BatchLimit {
    pub(super) const fn get(self) -> usize {
        self.0
    }

    /// Adjusts the limit after a batch of `commands`, whose largest answer had `largest_answer` bytes.
    pub(super) fn record(&mut self, commands: usize, largest_answer: usize) {
        let grown = if commands >= self.0 {
            self.0 * GROWTH
        } else {
            self.0
        };
        let fitting = MAX_REPLY_BYTES / largest_answer.max(1);
        self.0 = grown.min(fitting).clamp(1, MAX_BATCH);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_rises_with_full_batches_and_falls_with_large_answers() {
        let mut limit = BatchLimit::default();
        let batches = [
            (1, 8),
            (16, 8),
            (64, 8),
            (256, 8),
            (1_024, 8),
            (3, 64 << 10),
            (1, 9 << 20),
            (1, 0),
        ];
        let limits = batches.map(|(commands, largest_answer)| {
            limit.record(commands, largest_answer);
            limit.get()
        });
        assert_eq!(limits, [16, 64, 256, 1_024, 1_024, 64, 1, 4]);
    }
}
