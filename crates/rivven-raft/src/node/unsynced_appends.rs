//! Makes the answer to a heartbeat a proof that the follower's disk works.
//!
//! A follower answers a heartbeat only after it has synced the entries that it had received before. Three decisions of
//! the leader rely on that: whom to hand over to, which members count as healthy in a change of the membership, and
//! whether to give way. The rule is part of our protocol, because leaders of earlier releases rely on it too. The stable
//! openraft by itself would answer at once.

use std::collections::BTreeSet;

use tokio::sync::watch;

/// Append requests with entries that the core has not answered yet. The core answers one after its sync.
#[derive(Debug, Default)]
pub(crate) struct UnsyncedAppends(watch::Sender<Numbers>);

/// Requests are numbered in the order of their arrival.
#[derive(Debug, Default)]
struct Numbers {
    next: u64,
    unsynced: BTreeSet<u64>,
}

/// All requests that had begun at some moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Earlier {
    below: u64,
}

/// Request that counts as unsynced until this is dropped.
#[derive(Debug)]
pub(crate) struct Unsynced<'a> {
    appends: &'a UnsyncedAppends,
    number: u64,
}

impl UnsyncedAppends {
    pub(crate) fn begin(&self) -> Unsynced<'_> {
        let mut number = 0;
        self.0.send_if_modified(|numbers| {
            number = numbers.next;
            numbers.next += 1;
            numbers.unsynced.insert(number);
            // No heartbeat waits for a request to begin.
            false
        });
        Unsynced {
            appends: self,
            number,
        }
    }

    pub(crate) fn so_far(&self) -> Earlier {
        Earlier {
            below: self.0.borrow().next,
        }
    }

    /// Waits for the `earlier` requests only, so that a steady flow of entries cannot hold a heartbeat up.
    pub(crate) async fn synced(&self, earlier: Earlier) {
        let mut watch = self.0.subscribe();
        let is_synced = |numbers: &Numbers| numbers.unsynced.range(..earlier.below).next().is_none();
        // The sender lives as long as this borrow.
        drop(watch.wait_for(is_synced).await);
    }
}

impl Drop for Unsynced<'_> {
    fn drop(&mut self) {
        self.appends
            .0
            .send_if_modified(|numbers| numbers.unsynced.remove(&self.number));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_heartbeat_waits_for_all_earlier_requests_and_for_no_later_one() {
        let appends = UnsyncedAppends::default();
        let first = appends.begin();
        let second = appends.begin();
        let earlier = appends.so_far();
        let _later = appends.begin();
        drop(second);
        assert!(appends.synced(earlier).now_or_never().is_none());
        drop(first);
        assert!(appends.synced(earlier).now_or_never().is_some());
    }
}
