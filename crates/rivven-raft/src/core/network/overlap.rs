//! Removes the entries that a follower already has from the first request of a stream.
//!
//! The core searches for the end of a follower's log with full requests, and after an error it repeats requests that
//! may have arrived. On a thin link that costs more than the missing entries. A request without entries asks the same
//! question: it succeeds if the follower has the previous entry, and then it has all earlier ones (Raft, section 5.3).

use futures_util::future::try_join3;
use openraft::raft::StreamAppendError;

use super::{
    append::{Append, Appended, bytes_of},
    link::SMALL_APPEND_BYTES,
};

/// Returns `request` without the leading entries that the follower has, but for at most [`SMALL_APPEND_BYTES`].
///
/// # Errors
/// Result of the request, if it is known to fail.
pub(super) async fn trim<F: Future<Output = Appended>>(
    mut request: Append,
    send: impl Fn(Append) -> F,
) -> Result<Append, Appended> {
    if bytes_of(&request.entries) <= SMALL_APPEND_BYTES {
        return Ok(request);
    }
    let id_before = |count: usize| match count.checked_sub(1) {
        Some(last) => request.entries.get(last).map(|entry| entry.log_id),
        None => request.prev_log_id,
    };
    // Whether the follower has the first `count` entries.
    let has = |count| {
        let answer = send(Append {
            vote: request.vote,
            prev_log_id: id_before(count),
            leader_commit: None,
            entries: Vec::new(),
        });
        async move {
            match answer.await {
                Ok(Ok(_)) => Ok(true),
                Ok(Err(StreamAppendError::Conflict(_))) if count > 0 => Ok(false),
                failed => Err(failed),
            }
        }
    };
    let all = request.entries.len();
    // The follower has the first `held` entries, and not the first `lacked`.
    let (mut held, mut lacked) = match try_join3(has(0), has(1), has(all)).await? {
        (_, _, true) => (all, all),
        (_, true, false) => (1, all),
        (_, false, false) => (0, 1),
    };
    let is_large = |unsettled: &[_]| bytes_of(unsettled) > SMALL_APPEND_BYTES;
    while held + 1 < lacked && request.entries.get(held..lacked).is_some_and(is_large) {
        let middle = held.midpoint(lacked);
        if has(middle).await? {
            held = middle;
        } else {
            lacked = middle;
        }
    }
    request.prev_log_id = id_before(held);
    request.entries.drain(..held);
    Ok(request)
}
