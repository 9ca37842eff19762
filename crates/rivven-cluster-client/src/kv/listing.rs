//! [`KvListing`]: the result of listing a range of keys.

use bytes::Bytes;
use rivven_kv::{KvEntry, KvPage};

/// Keys of a range at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvListing {
    /// Revision of the listing. Watch from the next revision to receive later changes.
    pub revision: u64,
    /// Keys and values, in key order.
    pub entries: Vec<(String, KvEntry)>,
    /// Whether the range has more keys than the limit.
    pub more: bool,
}

/// Whether a listing has the values of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Values {
    Included,
    Omitted,
}

impl KvListing {
    pub(super) fn of_page(page: KvPage) -> Self {
        Self {
            revision: page.revision,
            entries: page.entries,
            more: page.more,
        }
    }

    /// The listing, with empty values if they are omitted.
    pub(super) fn with(mut self, values: Values) -> Self {
        if values == Values::Omitted {
            for (_, entry) in &mut self.entries {
                entry.value = Bytes::new();
            }
        }
        self
    }
}
