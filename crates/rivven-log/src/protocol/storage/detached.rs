//! [`Detached`]: a [`Storage`] without its disk, as a value that the model checker can copy and compare.

use rivven_cluster::Position;

use super::{Checkpointed, Index, PieceFence, Storage};
use crate::StoredLog;

#[derive(Clone, PartialEq, Hash)]
pub(crate) struct Detached {
    index: Index,
    watermark: u64,
    saved: Checkpointed,
    fence: PieceFence,
}

impl Detached {
    pub(crate) fn of(storage: Storage) -> Self {
        Self {
            index: storage.index,
            watermark: storage.watermark,
            saved: storage.saved,
            fence: storage.fence,
        }
    }

    pub(crate) fn attach(&self, log: Box<dyn StoredLog>) -> Storage {
        Storage {
            log,
            index: self.index.clone(),
            watermark: self.watermark,
            saved: self.saved,
            fence: self.fence,
            has_unsaved_expiry: false,
            is_shared: false,
            deleted: Position::EMPTY,
            is_at_limit: false,
            is_nearly_full: false,
        }
    }
}
