//! [`CommitDemand`]: whether somebody on a follower waits for the next commits.
//!
//! A leader holds a commit notice back, so that the next entries can carry it. A follower on which somebody waits says so
//! in its answers, and then gets the notice as soon as it has stored the entries.
//!
//! A follower cannot tell which watches an entry concerns before it has applied the entry. Nearly every node has some
//! watch, and most are quiet. So a watch counts as waiting only for a while after its start and after each of its changes.

use std::sync::atomic::{AtomicU32, Ordering};

/// Number of append requests for which a demand lasts. Each commit takes two: the entries, and the notice.
const APPENDS: u32 = 64;

/// Number of further append requests whose answers ask for the commit notice.
#[derive(Debug, Default)]
pub(crate) struct CommitDemand(AtomicU32);

impl CommitDemand {
    /// Records that somebody waits for the next commits.
    pub(crate) fn renew(&self) {
        self.0.store(APPENDS, Ordering::Relaxed);
    }

    /// Counts one append request. Returns whether its answer asks for the commit notice.
    pub(crate) fn spend(&self) -> bool {
        let spend = |left: u32| left.checked_sub(1);
        self.0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, spend)
            .is_ok()
    }
}
