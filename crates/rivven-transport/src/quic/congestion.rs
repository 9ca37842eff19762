//! Congestion control that keeps the queue of a path short, and does not mistake random loss for congestion.
//!
//! Heartbeats share the path with large appends, and stream priorities only order the sender's own queue. Cubic fills
//! the queue of the path until packets drop, which on a thin link delays heartbeats by seconds; and at 1 % of random
//! loss it uses a small part of a long link. This controller adjusts the window once per round trip by two signals:
//!
//! - **Delay**, as in FAST TCP: the window is scaled so that the queue approaches a target. The queue is the shortest
//!   round trip of a round above that of the empty path; a minimum ignores jitter and delayed acknowledgements.
//! - **Loss**, as in TCP Veno: it shrinks the window only if there is a queue, or if it is too frequent to be random.

#[cfg(test)]
mod tests;

use std::{
    any::Any,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use quinn::congestion::{Controller, ControllerFactory};
use quinn_proto::RttEstimator;
use tokio_util::sync::CancellationToken;

use super::black_hole::BlackHole;
use crate::limits::SEND_WINDOW;

/// Size of a packet in bytes, for the windows below.
const PACKET: f64 = 1_452.0;

/// Smallest window. A connection with less in flight causes no queue worth measuring.
const MIN_WINDOW: f64 = 4.0 * PACKET;

/// Smallest window in packets, if those are jumbo frames. QUIC sends nothing unless a whole packet fits, and a single
/// packet in flight waits for a delayed acknowledgement.
const MIN_JUMBO_PACKETS: u64 = 3;

/// First window (RFC 9002, section 7.2).
const INITIAL_WINDOW: f64 = 10.0 * PACKET;

/// Size to which an unused window decays, because the path may have changed (RFC 7661).
const IDLE_WINDOW: f64 = 24.0 * PACKET;

/// Time in which an unused window halves.
const IDLE_HALF_LIFE: Duration = Duration::from_secs(1);

/// Smallest target for the queueing delay; on a long path it is half the round trip. Above the scheduling noise of a
/// busy host, and below the shortest heartbeat interval of the profiles.
const MIN_TARGET: Duration = Duration::from_millis(30);

/// Time for which a delay must last before it shrinks the window. A busy host delays packets too, but not all of them,
/// and a smaller window would only slow the connection down further (compare CoDel's interval, RFC 8289).
const STANDING_AFTER: Duration = Duration::from_millis(500);

/// Interval at which a connection that sees a queue empties it, to measure the path again.
const DRAIN_INTERVAL: Duration = Duration::from_secs(3);

/// Rounds that a drain lasts: one more than this connection needs, for the others at the same bottleneck.
const DRAIN_ROUNDS: u8 = 2;

/// Share of the empty path that a drain fills.
const DRAIN_SHARE: f64 = 0.75;

/// Rounds with a queue after which loss counts as congestion. Single ones come from delayed acknowledgements too.
const QUEUED_ROUNDS: u8 = 3;

/// Share of lost bytes above which loss counts as congestion without a queue, as behind a policer.
const MAX_RANDOM_LOSS: f64 = 0.05;

/// Bytes over which the share of lost bytes is averaged.
const LOSS_HISTORY: f64 = 256.0 * PACKET;

/// Share of the window that remains after congestion, as in Cubic (RFC 9438, section 4.6).
const BACKOFF: f64 = 0.7;

/// Factor by which the window's growth per round rises after congestion, from one packet.
const RECOVERY: f64 = 1.15;

/// Factory of a [`Window`] for each connection.
#[derive(Debug)]
pub(super) struct ShortQueue;

impl ControllerFactory for ShortQueue {
    fn build(self: Arc<Self>, now: Instant, _mtu: u16) -> Box<dyn Controller> {
        // Connections that share a bottleneck must drain it together, or each takes the queue of the others for the
        // path.
        static EPOCH: OnceLock<Instant> = OnceLock::new();
        Box::new(Window::new(*EPOCH.get_or_init(|| now), now))
    }
}

/// Returns a token that is cancelled once the path of `connection` turns out to be a [`BlackHole`].
///
/// QUIC tells only the congestion controller which packets have arrived, so the detector lives there.
pub(super) fn black_hole_signal(connection: &quinn::Connection) -> Option<CancellationToken> {
    let window = connection
        .congestion_state()
        .into_any()
        .downcast::<Window>()
        .ok()?;
    Some(window.black_hole_found)
}

/// Congestion window of a connection. Sizes are in bytes.
#[derive(Clone, Debug)]
struct Window {
    size: f64,
    /// Size in the previous round, in which the packets were sent that this round acknowledges.
    previous: f64,
    /// Limit of the growth in the next round.
    step: f64,
    /// Round trip of the empty path.
    base: Duration,
    /// Queueing delay in the last round.
    queue: Duration,
    /// Number of rounds in a row whose queue exceeded half the empty path.
    queued_rounds: u8,
    /// End of the last round whose queue was below the target.
    below_target: Instant,
    /// Average share of lost bytes.
    loss: f64,
    round: Round,
    /// Time of the last backoff. Packets that were sent before it cause no further one.
    backed_off: Instant,
    /// Time at which the window was last used, or last decayed.
    used: Instant,
    next_drain: Instant,
    drain: Option<Drain>,
    /// Size of a packet, once QUIC has found one.
    mtu: u16,
    black_hole: BlackHole,
    black_hole_found: CancellationToken,
}

/// Drain in progress.
#[derive(Clone, Copy, Debug)]
struct Drain {
    began: Instant,
    window: f64,
    rounds_left: u8,
}

/// Acknowledgements during one round trip.
#[derive(Clone, Copy, Debug)]
struct Round {
    began: Instant,
    shortest: Duration,
    acked: f64,
    /// True if the sender had more data than it was allowed to send.
    blocked: bool,
}

impl Round {
    const fn new(began: Instant) -> Self {
        Self {
            began,
            shortest: Duration::MAX,
            acked: 0.0,
            blocked: false,
        }
    }
}

impl Window {
    /// Creates a window that drains at whole [`DRAIN_INTERVAL`]s after `epoch`.
    fn new(epoch: Instant, now: Instant) -> Self {
        Self {
            size: INITIAL_WINDOW,
            previous: INITIAL_WINDOW,
            step: f64::INFINITY,
            base: Duration::MAX,
            queue: Duration::ZERO,
            queued_rounds: 0,
            below_target: now,
            loss: 0.0,
            round: Round::new(now),
            backed_off: now,
            used: now,
            next_drain: next_drain(epoch, now),
            drain: None,
            mtu: 0,
            black_hole: BlackHole::default(),
            black_hole_found: CancellationToken::new(),
        }
    }

    /// Records an acknowledged packet. `round_trip` is the smoothed one.
    fn acked(&mut self, now: Instant, sent: Instant, bytes: f64, blocked: bool, round_trip: Duration) {
        let sample = now.saturating_duration_since(sent);
        self.loss *= 1.0 - (bytes / LOSS_HISTORY).min(1.0);
        if now >= self.next_drain {
            self.next_drain = next_drain(self.next_drain, now);
            self.begin_drain(now);
        }
        self.base = self.base.min(sample);
        if self.drain.is_some_and(|drain| sent <= drain.began) {
            return;
        }
        // The first half of a round still shows the queue from before the last change of the window. Nor must a packet
        // that overtakes all others end the round.
        let is_late = now.saturating_duration_since(self.round.began) >= round_trip / 2;
        if is_late || self.drain.is_some() {
            self.round.shortest = self.round.shortest.min(sample);
        }
        self.round.acked += bytes;
        self.round.blocked |= blocked;
        if is_late && sent >= self.round.began {
            match self.drain {
                Some(drain) => self.end_drain_round(now, drain),
                None => self.end_round(now),
            }
        }
    }

    /// Records lost packets, the last of which was `sent` then. No `bytes` mean that the path reported congestion
    /// (ECN).
    fn lost(&mut self, now: Instant, sent: Instant, bytes: f64) {
        self.loss += (1.0 - self.loss) * (bytes / LOSS_HISTORY).min(1.0);
        let queued = self.queued_rounds >= QUEUED_ROUNDS;
        let congested = queued || self.loss > MAX_RANDOM_LOSS || bytes == 0.0;
        if congested && sent > self.backed_off {
            self.size = (self.size * BACKOFF).max(MIN_WINDOW);
            (self.previous, self.step, self.backed_off) = (self.size, PACKET, now);
        }
    }

    /// Queueing delay that the window aims at.
    fn target(&self) -> Duration {
        MIN_TARGET.max(self.base / 2)
    }

    fn end_round(&mut self, now: Instant) {
        let round = std::mem::replace(&mut self.round, Round::new(now));
        let measured = std::mem::replace(&mut self.previous, self.size);
        if !round.blocked && round.acked < MIN_WINDOW {
            self.base = round.shortest;
        }
        self.queue = round.shortest.saturating_sub(self.base);
        self.queued_rounds = match self.queue > self.base / 2 {
            true => self.queued_rounds.saturating_add(1),
            false => 0,
        };
        let gain = match self.queue < self.target() / 4 {
            true => 2.0,
            false => (self.base + self.target())
                .div_duration_f64(round.shortest)
                .min(2.0),
        };
        if gain >= 1.0 {
            self.below_target = now;
        }
        // The part that grows more slowly than the window lets connections at one bottleneck approach equal shares.
        let scaled = |window: f64, gain: f64| window * gain + (window * PACKET).sqrt() / 2.0;
        let wanted = scaled(measured, gain).clamp(MIN_WINDOW, SEND_WINDOW as f64);
        let in_use = round.acked >= measured / 2.0;
        if wanted > self.size && in_use {
            // A window that has just shrunk grows from its new size. The queue may be short only because it has shrunk,
            // and a return to the earlier size would make the window swing ever further.
            let grown = scaled(self.size, gain.max(1.0));
            self.size = wanted.min(grown).min(self.size + self.step);
            self.step *= RECOVERY;
        } else if now.saturating_duration_since(self.below_target) >= STANDING_AFTER {
            self.size = self.size.min(wanted);
        }
        if in_use {
            self.used = now;
        } else if now.saturating_duration_since(self.used) >= IDLE_HALF_LIFE {
            self.size = (self.size / 2.0).max(IDLE_WINDOW.min(self.size));
            (self.step, self.used) = (f64::INFINITY, now);
        }
    }

    fn begin_drain(&mut self, now: Instant) {
        if self.drain.is_none() && self.queue > self.target() / 4 {
            let on_path = self.base.div_duration_f64(self.base + self.queue);
            self.drain = Some(Drain {
                began: now,
                window: (self.size * on_path * DRAIN_SHARE).max(MIN_WINDOW),
                rounds_left: DRAIN_ROUNDS,
            });
            self.round = Round::new(now);
        }
    }

    fn end_drain_round(&mut self, now: Instant, mut drain: Drain) {
        drain.rounds_left -= 1;
        self.drain = (drain.rounds_left > 0).then_some(drain);
        self.round.began = now;
        if self.drain.is_none() {
            (self.base, self.queue) = (self.round.shortest, Duration::ZERO);
            (self.previous, self.round) = (drain.window, Round::new(now));
        }
    }
}

/// First time after `now` that is a whole number of [`DRAIN_INTERVAL`]s after `epoch`.
fn next_drain(epoch: Instant, now: Instant) -> Instant {
    let passed = now.saturating_duration_since(epoch).as_secs() / DRAIN_INTERVAL.as_secs();
    epoch + Duration::from_secs((passed + 1) * DRAIN_INTERVAL.as_secs())
}

#[expect(clippy::cast_possible_truncation, reason = "windows are positive and bounded")]
impl Controller for Window {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.acked(now, sent, bytes as f64, !app_limited, rtt.get());
        self.black_hole.acked(bytes);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.lost(now, sent, lost_bytes as f64);
        if self.black_hole.lost(now, lost_bytes) {
            self.black_hole_found.cancel();
        }
        if is_persistent {
            // After an outage nothing is known of the path (RFC 9002, section 7.6).
            (self.size, self.previous, self.step) = (MIN_WINDOW, MIN_WINDOW, f64::INFINITY);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.black_hole.set_packet_size(mtu);
    }

    fn window(&self) -> u64 {
        let window = self.drain.map_or(self.size, |drain| drain.window.min(self.size)) as u64;
        window.max(MIN_JUMBO_PACKETS * u64::from(self.mtu))
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        INITIAL_WINDOW as u64
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
