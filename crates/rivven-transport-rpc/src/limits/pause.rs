//! [`PauseLimit`]: keeps the pauses of a client shorter than its leases.
//!
//! A client pauses to spare the nodes: before it dials, between its questions, and while a busy node may still answer.
//! These pauses grow with the number of clients, but a lease ends regardless. So each of them passes through this limit.
//!
//! A holder renews after a third of the time to live, and gives up at nine tenths. That leaves more than half of the time
//! to live for a change of leader. The client pauses at most three times in a row: twice for a silent leader, and once
//! before it dials. A tenth for each pause leaves a quarter for the handshakes and the renewal.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

/// Number of the longest pauses that fit into a lease.
const PAUSES_PER_LEASE: u32 = 10;

/// Number of the longest waits for a handshake that fit into a lease. Such a wait is longer than a pause, because the
/// node is at work meanwhile, and a further handshake adds to its load.
const HANDSHAKES_PER_LEASE: u32 = 4;

/// Shortest time to live that counts, so that no client repeats its attempts without a pause.
const MIN_TTL: Duration = Duration::from_millis(500);

/// Limit of the pauses of one client, from the shortest lease that it has held. Clones share the limit.
///
/// The limit never rises again. A client cannot tell when most of its leases end, because the program may renew them by
/// id, or write a key again. A client that has lost a lease also wants the next one soon.
#[derive(Clone, Debug)]
pub struct PauseLimit {
    /// `u64::MAX` until the first lease.
    shortest_ttl_ms: Arc<AtomicU64>,
}

impl Default for PauseLimit {
    fn default() -> Self {
        Self {
            shortest_ttl_ms: Arc::new(AtomicU64::new(u64::MAX)),
        }
    }
}

impl PauseLimit {
    /// Records that the client holds something that ends unless it is renewed within `ttl`.
    pub fn note_lease(&self, ttl: Duration) {
        let ttl_ms = u64::try_from(ttl.max(MIN_TTL).as_millis()).unwrap_or(u64::MAX);
        self.shortest_ttl_ms.fetch_min(ttl_ms, Relaxed);
    }

    /// Cuts the pause that the client would choose without a lease to a tenth of the shortest lease.
    ///
    /// For a random pause, cut its upper bound. Otherwise many clients would end their pauses at the same moment.
    #[must_use]
    pub fn pause(&self, wanted: Duration) -> Duration {
        wanted.min(self.shortest_ttl() / PAUSES_PER_LEASE)
    }

    /// Cuts the time for which an unfinished handshake holds back another one to a quarter of the shortest lease.
    #[must_use]
    pub fn handshake_wait(&self, wanted: Duration) -> Duration {
        wanted.min(self.shortest_ttl() / HANDSHAKES_PER_LEASE)
    }

    /// Time for which a handshake may wait, when all clients of a node with this [queue](crate::LinkEstimate::queue) connect
    /// at once. A handshake costs about as much as eight calls, and most clients need two of them to find the leader.
    ///
    /// No lease cuts this time, because the node would have to repeat its work for an abandoned handshake.
    #[must_use]
    pub fn handshake_delay(queue: Duration) -> Duration {
        queue.saturating_mul(16).min(Duration::from_secs(60))
    }

    fn shortest_ttl(&self) -> Duration {
        Duration::from_millis(self.shortest_ttl_ms.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_lease_limits_pauses_but_never_to_nothing() {
        let limit = PauseLimit::default();
        let wanted = Duration::from_secs(16);
        for (ttl, expected_ms) in [
            (Duration::MAX, [16_000, 16_000]),
            (Duration::from_secs(10), [1_000, 2_500]),
            (Duration::from_secs(60), [1_000, 2_500]),
            (Duration::ZERO, [50, 125]),
        ] {
            limit.clone().note_lease(ttl);
            let cut = [limit.pause(wanted), limit.handshake_wait(wanted)];
            assert_eq!(cut.map(|time| time.as_millis()), expected_ms, "{ttl:?}");
        }
    }
}
