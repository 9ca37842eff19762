//! [`KvPage`]: as many keys and values as fit into one answer.

use serde::{Deserialize, Serialize};

use crate::KvEntry;

/// Size limit in bytes of keys and values in one answer. The client requests the rest of a range separately.
pub(super) const MAX_ANSWER_BYTES: usize = 2 << 20;

/// Bytes counted per entry in addition to key and value.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 64;

/// One page of keys and values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KvPage {
    /// Revision of this page. Request the remaining pages at the same revision for a consistent view of the
    /// range.
    pub revision: u64,
    /// Entries sorted by key.
    pub entries: Vec<(String, KvEntry)>,
    /// Whether further entries follow.
    pub more: bool,
}

/// First `entries`, within `limit` and the size of an answer.
pub(super) fn page<'a>(
    entries: impl Iterator<Item = (&'a str, KvEntry)>,
    revision: u64,
    limit: u64,
) -> KvPage {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut page = KvPage {
        revision,
        entries: Vec::new(),
        more: false,
    };
    let mut bytes = 0_usize;
    for (key, entry) in entries {
        bytes = bytes.saturating_add(key.len() + entry.value.len() + ENTRY_OVERHEAD_BYTES);
        if page.entries.len() >= limit || (bytes > MAX_ANSWER_BYTES && !page.entries.is_empty()) {
            page.more = true;
            break;
        }
        page.entries.push((key.to_owned(), entry));
    }
    page
}
