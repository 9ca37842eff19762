//! Decides when to ping a peer, and when it counts as dead. Sends nothing itself.

use std::time::Duration;

use super::limits::{MAX_MISSED_PINGS, PING_INTERVAL, QUIET_AFTER};

/// Number of unanswered pings after which a peer counts as dead: as many as fit into `silence`, and those that are sent
/// during four round trips, in which a ping and two retransmissions can be answered.
pub(super) fn tolerated_pings(silence: Duration, round_trip: Duration) -> u32 {
    let pings =
        |time: Duration| u32::try_from(time.as_millis() / PING_INTERVAL.as_millis()).unwrap_or(u32::MAX);
    let configured = pings(silence).saturating_sub(1).max(MAX_MISSED_PINGS);
    configured.saturating_add(pings(round_trip.saturating_mul(4)))
}

/// Counts pings without any packet from the peer.
///
/// Any packet counts, because the pong of a peer that reads slowly may be late, but its acknowledgements are not.
#[derive(Debug, Default)]
pub(super) struct PingCheck {
    /// Number of packets received until the last tick.
    received: u64,
    /// Number of pings since the last received packet.
    pings: u32,
    /// Number of calls started until the last tick.
    calls: u64,
    /// Number of ticks since the last call.
    unused: u32,
}

/// Result of a tick.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// No ping: the connection is not used, and QUIC's keep-alive is sufficient.
    Unused,
    /// Send a ping.
    Ping,
    /// The peer counts as dead.
    Dead,
}

impl PingCheck {
    /// `received` is the number of packets received so far, `calls` that of calls started, and `waiting` tells whether
    /// one is in flight. `tolerated` comes from [`tolerated_pings`].
    pub(super) fn tick(&mut self, received: u64, calls: u64, waiting: bool, tolerated: u32) -> Verdict {
        let alive = received != self.received;
        let used = waiting || calls != self.calls;
        (self.received, self.calls) = (received, calls);
        self.unused = if used { 0 } else { self.unused.saturating_add(1) };
        if alive {
            self.pings = 0;
        } else if self.pings >= tolerated {
            return Verdict::Dead;
        }
        if self.unused > QUIET_AFTER && self.pings == 0 {
            return Verdict::Unused;
        }
        self.pings += 1;
        Verdict::Ping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distant_peer_may_be_silent_for_longer() {
        let ms = Duration::from_millis;
        for (silence, round_trip, pings) in [
            (0, 1, 3),
            (600, 30, 3),
            (600, 150, 7),
            (2_000, 1, 12),
            (2_000, 300, 20),
        ] {
            assert_eq!(
                tolerated_pings(ms(silence), ms(round_trip)),
                pings,
                "{silence} {round_trip}"
            );
        }
    }

    #[test]
    fn three_pings_without_any_packet_end_a_connection() {
        let mut check = PingCheck::default();
        let mut received = 5;
        for _ in 0..10 {
            assert_eq!(check.tick(received, 1, true, MAX_MISSED_PINGS), Verdict::Ping);
            received += 1;
        }
        received -= 1;
        assert_eq!(check.tick(received, 1, true, MAX_MISSED_PINGS), Verdict::Ping);
        assert_eq!(check.tick(received, 1, true, MAX_MISSED_PINGS), Verdict::Ping);
        received += 1;
        for _ in 0..MAX_MISSED_PINGS {
            assert_eq!(check.tick(received, 1, true, MAX_MISSED_PINGS), Verdict::Ping);
        }
        assert_eq!(check.tick(received, 1, true, MAX_MISSED_PINGS), Verdict::Dead);
    }

    #[test]
    fn an_unused_connection_is_not_pinged_after_its_last_ping_was_answered() {
        let mut check = PingCheck::default();
        assert_eq!(check.tick(1, 1, false, MAX_MISSED_PINGS), Verdict::Ping);
        let mut received = 2;
        for _ in 0..QUIET_AFTER {
            assert_eq!(check.tick(received, 1, false, MAX_MISSED_PINGS), Verdict::Ping);
            received += 1;
        }
        for _ in 0..10 {
            assert_eq!(check.tick(received, 1, false, MAX_MISSED_PINGS), Verdict::Unused);
            received += 1;
        }
        // A call resumes the pings. They continue until one is answered, even if the call is dropped.
        assert_eq!(check.tick(received, 2, true, MAX_MISSED_PINGS), Verdict::Ping);
        for _ in 1..MAX_MISSED_PINGS {
            assert_eq!(check.tick(received, 2, false, MAX_MISSED_PINGS), Verdict::Ping);
        }
        assert_eq!(check.tick(received, 2, false, MAX_MISSED_PINGS), Verdict::Dead);
    }
}
