//! [`Hold`]: merges the requests to a follower that need not leave at once.
//!
//! A request costs both nodes far more than an entry in it: packets, wake-ups and a sync. Two kinds can wait:
//!
//! - A *commit notice* is a request without entries. It waits for [`COMMIT_HOLD`], because under load entries follow
//!   at once, and carry the commit index.
//! - A follower is *lazy* if its latest entries were committed before it answered: the quorum did not need it. It gets
//!   entries once in [`LAZY_INTERVAL`]. So entries after a pause leave at once.
//!
//! A lazy follower stands in as soon as the quorum is slow: entries leave if they stay uncommitted for twice the time
//! that its latest answer took. If it then answers before the commit, the slower follower becomes the lazy one.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use super::append::{Append, bytes_of};

/// Time that a commit notice waits for entries to carry it.
const COMMIT_HOLD: Duration = Duration::from_millis(2);

/// Shortest time between two requests with small entries to a lazy follower.
const LAZY_INTERVAL: Duration = Duration::from_millis(5);

/// Size of the held entries in bytes from which they leave: a larger request would save nothing more.
const MAX_HELD_BYTES: usize = 64 << 10;

/// Size of an entry in bytes from which it is not held, because the [pacing](crate::core::pacing) of large proposals
/// waits for lazy followers too.
const LARGE_ENTRY_BYTES: usize = 4 << 10;

/// Request that waits for one follower, and the facts that decide when it leaves.
#[derive(Debug, Default)]
pub(super) struct Hold {
    held: Option<Held>,
    /// Newest commit index among the requests.
    committed: Option<u64>,
    /// Time that the follower's latest entries took, if it is lazy.
    lazy_latency: Option<Duration>,
    /// Time at which entries have last left.
    entries_left: Option<Instant>,
    /// Last index and time of arrival of each held request that has uncommitted entries.
    uncommitted: VecDeque<(u64, Instant)>,
}

#[derive(Debug)]
struct Held {
    request: Append,
    since: Instant,
    bytes: usize,
    has_large_entry: bool,
}

impl Hold {
    /// Adds the next request of the core. Returns the held one if the two cannot be merged.
    pub(super) fn push(&mut self, mut request: Append, now: Instant) -> Option<Append> {
        let last_held = self.held.as_ref().and_then(|held| held.request.entries.last());
        let has_gap = last_held.is_some_and(|last| Some(last.log_id) != request.prev_log_id);
        let unmerged = if has_gap { self.take(now) } else { None };

        self.committed = self.committed.max(request.leader_commit.map(|id| id.index));
        self.uncommitted
            .extend(request.entries.last().map(|last| (last.log_id.index, now)));
        self.uncommitted.retain(|(last, _)| Some(*last) > self.committed);

        let bytes = bytes_of(&request.entries);
        let mut each = request.entries.chunks(1);
        let has_large_entry = each.any(|entry| bytes_of(entry) >= LARGE_ENTRY_BYTES);
        match &mut self.held {
            Some(held) if !held.request.entries.is_empty() => {
                held.request.entries.append(&mut request.entries);
                held.request.leader_commit = request.leader_commit;
                held.bytes += bytes;
                held.has_large_entry |= has_large_entry;
            }
            notice => {
                let since = notice.as_ref().map_or(now, |notice| notice.since);
                *notice = Some(Held {
                    request,
                    since,
                    bytes,
                    has_large_entry,
                });
            }
        }
        unmerged
    }

    /// Removes the held request, to send it.
    pub(super) fn take(&mut self, now: Instant) -> Option<Append> {
        if self.has_entries() {
            self.entries_left = Some(now);
            self.uncommitted.clear();
        }
        self.held.take().map(|held| held.request)
    }

    /// Records that the follower has stored the entries up to `last`, `latency` after they were sent.
    pub(super) fn stored(&mut self, last: u64, latency: Duration) {
        self.lazy_latency = (self.committed >= Some(last)).then_some(latency);
    }

    /// Whether entries are held, and not only a commit notice.
    pub(super) fn has_entries(&self) -> bool {
        self.held
            .as_ref()
            .is_some_and(|held| !held.request.entries.is_empty())
    }

    /// Time at which the held request must leave, possibly in the past. `None` if there is none.
    pub(super) fn due(&self) -> Option<Instant> {
        let held = self.held.as_ref()?;
        if held.request.entries.is_empty() {
            return Some(held.since + COMMIT_HOLD);
        }
        let is_small = held.bytes < MAX_HELD_BYTES && !held.has_large_entry;
        let lazy = self.lazy_latency.zip(self.entries_left);
        let Some((latency, entries_left)) = lazy.filter(|_| is_small) else {
            return Some(held.since);
        };
        let regular = entries_left + LAZY_INTERVAL;
        let stand_in = self.uncommitted.front().map(|(_, since)| *since + latency * 2);
        Some(stand_in.map_or(regular, |stand_in| stand_in.min(regular)))
    }
}
