//! [`BlackHole`]: notices that a path drops all full packets, while small packets still pass. Does no I/O.

use std::time::{Duration, Instant};

/// Size of a full packet on the smallest path that QUIC supports (RFC 9000, section 14).
const FULL_PACKET: u64 = 1_200;

/// Number of losses in a run that shows a black hole. A link that loses half of its packets at random loses this many
/// in a row only once in 4,096 attempts.
const MIN_LOSSES: u32 = 12;

/// Duration of a run that shows a black hole. A full queue also drops large packets first, but not for so long.
const MIN_DURATION: Duration = Duration::from_secs(1);

/// Longest pause between two losses of one run. QUIC sends lost data again at once, so a black hole keeps causing
/// losses.
const MAX_PAUSE: Duration = Duration::from_secs(3);

/// Detector of a path whose MTU has become too small for QUIC.
///
/// # Terms
///
/// - A *loss* is a report of QUIC that at least the bytes of a full packet were lost. QUIC reports a loss only when a
///   later packet is acknowledged, so a path that drops everything causes none.
/// - A *run* is a series of losses during which no full packet is acknowledged.
///
/// # Rule
///
/// The path is a black hole if a run has [`MIN_LOSSES`] losses, and lasts for [`MIN_DURATION`]. Losses count only while
/// QUIC uses its smallest packet size. From a larger size, QUIC falls back by itself.
///
/// # Reason
///
/// On such a path, a stream stops for ever at its first full packet. Pings and the other streams go on, so the
/// connection looks alive. A Raft leader could then keep its followers with small appends, although it can neither
/// receive their writes nor hand over to them. The connection must therefore be closed. A new one cannot be made,
/// because a handshake needs full packets.
#[derive(Clone, Debug, Default)]
pub(super) struct BlackHole {
    /// Whether QUIC sends packets above its smallest size.
    can_fall_back: bool,
    run: Option<Run>,
}

#[derive(Clone, Copy, Debug)]
struct Run {
    began: Instant,
    last_loss: Instant,
    losses: u32,
}

impl BlackHole {
    /// Records the size that QUIC has chosen for its packets.
    pub(super) fn set_packet_size(&mut self, bytes: u16) {
        self.can_fall_back = u64::from(bytes) > FULL_PACKET;
    }

    /// Records an acknowledged packet of this size.
    pub(super) const fn acked(&mut self, bytes: u64) {
        if bytes >= FULL_PACKET {
            self.run = None;
        }
    }

    /// Records lost packets with this total size. Returns whether the path is a black hole.
    pub(super) fn lost(&mut self, now: Instant, bytes: u64) -> bool {
        if bytes < FULL_PACKET || self.can_fall_back {
            return false;
        }
        self.run.take_if(|run| now - run.last_loss > MAX_PAUSE);
        let run = self.run.get_or_insert(Run {
            began: now,
            last_loss: now,
            losses: 0,
        });
        run.last_loss = now;
        run.losses = run.losses.saturating_add(1);
        run.losses >= MIN_LOSSES && now - run.began >= MIN_DURATION
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Milliseconds after which a black hole is found, if `lost` bytes are lost at each interval, and a packet of
    /// `acked` bytes is acknowledged after every tenth loss.
    fn found_after(mut hole: BlackHole, interval_ms: u64, lost: u64, acked: u64) -> Option<u64> {
        let began = tokio::time::Instant::now().into_std();
        let losses = (0..1_000).find(|loss| {
            if loss % 10 == 0 {
                hole.acked(acked);
            }
            hole.lost(began + Duration::from_millis(loss * interval_ms), lost)
        });
        losses.map(|losses| losses * interval_ms)
    }

    #[test]
    fn a_black_hole_needs_many_losses_and_a_second() {
        assert_eq!(found_after(BlackHole::default(), 10, 1_200, 1_199), Some(1_000));
        assert_eq!(found_after(BlackHole::default(), 200, 1_200, 1_199), Some(2_200));
    }

    #[test]
    fn a_path_that_only_loses_packets_is_no_black_hole() {
        let with = |interval_ms, lost, acked| found_after(BlackHole::default(), interval_ms, lost, acked);
        assert_eq!(with(200, 1_200, 1_200), None, "a few full packets arrive");
        assert_eq!(with(200, 1_199, 50), None, "only small packets are lost");
        assert_eq!(with(4_000, 1_200, 50), None, "the losses are unrelated");
    }

    #[test]
    fn losses_count_only_after_quic_has_fallen_back_to_its_smallest_packets() {
        let mut hole = BlackHole::default();
        hole.set_packet_size(6_500);
        assert_eq!(found_after(hole.clone(), 10, 6_500, 50), None);
        hole.set_packet_size(1_200);
        assert_eq!(found_after(hole, 10, 1_200, 50), Some(1_000));
    }
}
