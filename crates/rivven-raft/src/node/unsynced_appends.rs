//! Makes the answer to a heartbeat a proof that the follower's disk works.
//!
//! A follower with unsynced entries answers a heartbeat only after it has synced the oldest of them. Three decisions of
//! the leader rely on that: whom to hand over to, which members count as healthy in a change of the membership, and
//! whether to give way. The rule is part of our protocol, because leaders of release 0.1.5 rely on it too.
//! By itself, openraft would answer at once.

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

    /// Number of the oldest request.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.0.borrow().unsynced.first().copied()
    }

    /// Waits for the request with this number.
    ///
    /// One sync is proof enough. A wait for all requests would take two, and on slow disks the leader's lease would
    /// then not be renewed for as long as entries arrive.
    pub(crate) async fn synced(&self, number: u64) {
        let mut watch = self.0.subscribe();
        // The sender lives as long as this borrow.
        drop(
            watch
                .wait_for(|numbers| !numbers.unsynced.contains(&number))
                .await,
        );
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
    async fn a_heartbeat_waits_for_the_oldest_request_and_for_no_other() {
        let appends = UnsyncedAppends::default();
        assert_eq!(appends.oldest(), None);
        let first = appends.begin();
        let second = appends.begin();
        let _third = appends.begin();
        let oldest = appends.oldest().unwrap();
        drop(second);
        assert!(appends.synced(oldest).now_or_never().is_none());
        drop(first);
        assert!(appends.synced(oldest).now_or_never().is_some());
    }
}
