//! Append requests, their results and their sizes.

use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream::BoxStream};
use openraft::{
    EntryPayload,
    errors::RPCError,
    raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint, StreamAppendResult},
};

use crate::{
    types::{LogEntry, LogId, TypeConfig},
    wire::ENTRY_OVERHEAD_BYTES,
};

pub(super) type Append = AppendEntriesRequest<TypeConfig>;

pub(crate) type Appended = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Converts the results of a stream of appends for the core. `log_end` asks the follower for its last entry.
///
/// A conflict gets that entry as a hint. Without one, the core would search for it with requests of eight entries, each
/// of which takes several round trips.
pub(super) fn with_conflict_hints<'s>(
    results: BoxStream<'s, Appended>,
    log_end: impl Fn() -> BoxFuture<'s, Option<LogId>> + Copy + Send + 's,
) -> BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>> {
    let convert = move |result: StreamAppendResult<TypeConfig>| async move {
        let mut response = result.map_err(AppendError::from);
        if let Err(AppendError::Conflict { hint, .. }) = &mut response {
            *hint = log_end().await.map(|last| ConflictHint::new(vec![last]));
        }
        Ok(response)
    };
    results.and_then(convert).boxed()
}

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
