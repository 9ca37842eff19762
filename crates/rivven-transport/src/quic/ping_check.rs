//! Decides when to ping a peer, and when it counts as dead. Sends nothing itself.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{MAX_MISSED_PINGS, PING_INTERVAL, Pace};

/// Factor between the time that a call has waited and the pause before the next ping, with [`Pace::backs_off`].
const BACK_OFF: u32 = 4;

/// Number of unanswered pings after which a peer counts as dead: as many as fit into `silence`, and those that are sent
/// during four round trips, in which a ping and two retransmissions can be answered.
pub(super) fn tolerated_pings(silence: Duration, round_trip: Duration) -> u32 {
    let pings =
        |time: Duration| u32::try_from(time.as_millis() / PING_INTERVAL.as_millis()).unwrap_or(u32::MAX);
    let configured = pings(silence).saturating_sub(1).max(MAX_MISSED_PINGS);
    configured.saturating_add(pings(round_trip.saturating_mul(4)))
}

/// Longest silence that the load of a peer explains. Clients rarely all call at once.
const MAX_SILENT_QUEUE: Duration = Duration::from_secs(2);

/// Counters of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    /// Packets received so far.
    pub(super) received: u64,
    /// Calls started so far.
    pub(super) started: u64,
    /// Calls and transfers that wait for the peer.
    pub(super) waiting: usize,
}

/// Pings a peer only while it is silent and something is expected of it.
///
/// Any packet counts, because the pong of a peer that reads slowly may be late, but its acknowledgements are not.
#[derive(Debug)]
pub(super) struct PingCheck {
    pace: Pace,
    /// Counters at the last tick.
    counts: Counts,
    /// Number of pings since the last received packet.
    pings: u32,
    /// Last tick that found a new packet.
    heard: Instant,
    /// Last tick that found a call.
    used: Instant,
    /// Last tick that found more waiting calls than the one before.
    waits_since: Instant,
    /// Silence that the load of the peer may explain. It is not pinged meanwhile.
    queue: Duration,
    /// First tick of the present silence at which something was expected of the peer.
    expected_since: Option<Instant>,
}

/// Result of a tick.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PingAction {
    /// Nothing to do until the next tick.
    Wait,
    /// No tick is needed for this long, unless a call starts.
    Rest(Duration),
    /// Send a ping.
    Ping,
    /// The peer counts as dead.
    Dead,
    /// The connection is no longer needed.
    Unused,
}

impl PingCheck {
    pub(super) fn new(pace: Pace, now: Instant) -> Self {
        Self {
            pace,
            counts: Counts::default(),
            pings: 0,
            heard: now,
            used: now,
            waits_since: now,
            queue: Duration::ZERO,
            expected_since: None,
        }
    }

    /// Sets the time for which a peer with many clients may be silent before it is pinged.
    pub(super) fn expect_queue(&mut self, queue: Duration) {
        self.queue = queue.min(MAX_SILENT_QUEUE);
    }

    /// Number of calls started until the last tick.
    pub(super) const fn started(&self) -> u64 {
        self.counts.started
    }

    /// Number of pings since the last received packet.
    pub(super) const fn unanswered(&self) -> u32 {
        self.pings
    }

    /// Time until the next tick. While the peer answers, that is a quarter of the silence that it is allowed anyway, so
    /// that thousands of busy clients rarely wake up.
    pub(super) fn pause(&self, tolerated: u32) -> Duration {
        if self.pings > 0 {
            return PING_INTERVAL;
        }
        let allowed = PING_INTERVAL.saturating_mul(tolerated) + self.queue;
        (allowed / 4).clamp(PING_INTERVAL, self.pace.max_busy_pause)
    }

    /// `tolerated` comes from [`tolerated_pings`].
    pub(super) fn tick(&mut self, now: Instant, counts: Counts, tolerated: u32) -> PingAction {
        let before = std::mem::replace(&mut self.counts, counts);
        let is_alive = counts.received != before.received;
        let has_started = counts.started != before.started;
        if counts.waiting > before.waiting {
            self.waits_since = now;
        }
        if has_started || counts.waiting > 0 {
            self.used = now;
        }
        if is_alive {
            (self.heard, self.pings, self.expected_since) = (now, 0, None);
        } else if self.pings >= tolerated {
            return PingAction::Dead;
        }
        let allowed = match counts.waiting {
            0 => self.pace.max_silence,
            _ if self.pace.backs_off => {
                (self.heard.saturating_duration_since(self.waits_since) * BACK_OFF).min(self.pace.max_silence)
            }
            _ => Duration::ZERO,
        };
        let left = (self.heard + allowed).saturating_duration_since(now);
        if !is_alive && (self.expected_since.is_some() || has_started || left.is_zero()) {
            if now < *self.expected_since.get_or_insert(now) + self.queue {
                return PingAction::Wait;
            }
            self.pings += 1;
            PingAction::Ping
        } else if now - self.used >= self.pace.max_unused {
            PingAction::Unused
        } else if left <= PING_INTERVAL || has_started {
            PingAction::Wait
        } else {
            PingAction::Rest(left.min(self.pace.max_rest))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::limits::{CLIENT_PACE, MEMBER_PACE};

    /// Runs a check for a minute, with a peer that answers calls and pings at once until it dies. `calls` gives the
    /// calls started and waiting by each millisecond. Returns the number of pings, and the last action with its time.
    fn run(pace: Pace, dies_ms: u64, calls: impl Fn(u64) -> (u64, usize)) -> (u64, PingAction, u64) {
        let began = Instant::now();
        let mut pings = 0;
        let mut received = 1;
        let mut ms = 0;
        let mut check = PingCheck::new(pace, began);
        loop {
            ms += 100;
            let (started, waiting) = calls(ms);
            let counts = Counts {
                received: received + calls(ms.min(dies_ms)).0,
                started,
                waiting,
            };
            match check.tick(began + Duration::from_millis(ms), counts, MAX_MISSED_PINGS) {
                PingAction::Ping => (pings, received) = (pings + 1, received + u64::from(ms < dies_ms)),
                PingAction::Wait | PingAction::Rest(_) if ms < 60_000 => {}
                action => return (pings, action, ms),
            }
        }
    }

    #[test]
    fn a_tolerant_client_is_checked_rarely_until_it_has_to_ping() {
        let now = Instant::now();
        assert_eq!(PingCheck::new(MEMBER_PACE, now).pause(40), PING_INTERVAL);
        let mut check = PingCheck::new(CLIENT_PACE, now);
        assert_eq!(
            [4, 20, 400].map(|tolerated| check.pause(tolerated).as_millis()),
            [100, 500, 1_000]
        );
        let unanswered = Counts {
            received: 0,
            started: 1,
            waiting: 1,
        };
        assert_eq!(check.tick(now, unanswered, 40), PingAction::Ping);
        assert_eq!(check.pause(40), PING_INTERVAL);
    }

    #[test]
    fn a_distant_peer_may_be_silent_for_longer() {
        let ms = Duration::from_millis;
        for (silence, round_trip, pings) in [
            (0, 1, 4),
            (500, 20, 4),
            (500, 150, 10),
            (2_000, 1, 19),
            (2_000, 300, 31),
        ] {
            assert_eq!(
                tolerated_pings(ms(silence), ms(round_trip)),
                pings,
                "{silence} {round_trip}"
            );
        }
    }

    #[test]
    fn a_peer_that_answers_calls_is_not_pinged_and_a_dead_one_is_found_in_600_ms() {
        for pace in [MEMBER_PACE, CLIENT_PACE] {
            assert_eq!(
                run(pace, 10_001, |ms| (ms / 250, 0)),
                (4, PingAction::Dead, 10_700)
            );
            assert_eq!(
                run(pace, 10_001, |ms| (ms / 50, 0)),
                (4, PingAction::Dead, 10_500)
            );
        }
        assert_eq!(run(MEMBER_PACE, 10_001, |_| (1, 1)).2, 10_600);
    }

    #[test]
    fn a_client_pings_a_waiting_call_less_and_less() {
        let (pings, _, ended_ms) = run(CLIENT_PACE, u64::MAX, |_| (1, 1));
        assert!(pings <= 10 && ended_ms == 60_000, "{pings}");
        assert!(run(CLIENT_PACE, 20_000, |_| (1, 1)).2 < 32_000);
        // A further call is watched closely again.
        let second = |ms| if ms > 20_000 { (2, 2) } else { (1, 1) };
        assert!(run(CLIENT_PACE, 20_150, second).2 <= 20_600);
    }

    #[test]
    fn a_peer_with_many_clients_is_neither_pinged_nor_given_up_while_its_queue_may_last() {
        let began = Instant::now();
        let mut check = PingCheck::new(CLIENT_PACE, began);
        check.expect_queue(PING_INTERVAL * 20);
        let counts = Counts {
            received: 0,
            started: 1,
            waiting: 1,
        };
        let actions = (1..=25).map(|tick| check.tick(began + PING_INTERVAL * tick, counts, MAX_MISSED_PINGS));
        let actions: Vec<_> = actions.collect();
        assert!(actions[..20].iter().all(|action| *action == PingAction::Wait));
        assert_eq!(
            (&actions[20], &actions[24]),
            (&PingAction::Ping, &PingAction::Dead)
        );
    }

    #[test]
    fn only_a_member_closes_an_unused_connection() {
        assert_matches!(
            run(MEMBER_PACE, u64::MAX, |_| (1, 0)),
            (_, PingAction::Unused, 30_000..31_000)
        );
        assert_eq!(run(CLIENT_PACE, u64::MAX, |_| (1, 0)).2, 60_000);
    }
}
