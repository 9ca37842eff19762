//! [`KvListing`]: the result of listing a range of keys.

use rivven_kv::KvEntry;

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
