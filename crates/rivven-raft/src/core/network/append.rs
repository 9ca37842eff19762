//! Append requests, their results and their sizes.

use openraft::{
    EntryPayload,
    errors::RPCError,
    raft::{AppendEntriesRequest, StreamAppendResult},
};

use crate::{
    types::{LogEntry, TypeConfig},
    wire::ENTRY_OVERHEAD_BYTES,
};

pub(super) type Append = AppendEntriesRequest<TypeConfig>;

pub(crate) type Appended = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Number of `entries` that fit into a request of `limit` bytes; at least one, since no entry is larger than a frame.
pub(super) fn fitting(entries: &[LogEntry], limit: usize) -> usize {
    let mut bytes = ENTRY_OVERHEAD_BYTES;
    let fits = entries.iter().take_while(|entry| {
        bytes = bytes.saturating_add(entry_bytes(entry));
        bytes <= limit
    });
    fits.count().max(1)
}

/// Size of `entries` in a request.
pub(super) fn bytes_of(entries: &[LogEntry]) -> usize {
    entries.iter().map(entry_bytes).sum()
}

fn entry_bytes(entry: &LogEntry) -> usize {
    let body = match &entry.payload {
        EntryPayload::Blank => 0,
        EntryPayload::Normal(command) => command.body.len(),
        // Ids, addresses and data directories; a host name has at most 253 bytes.
        EntryPayload::Membership(membership) => membership.nodes().count() * 512,
    };
    body + ENTRY_OVERHEAD_BYTES
}
