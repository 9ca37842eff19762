//! Link from one node to another: its profile, and the simulated result of each frame.

use std::time::Duration;

use rivven_types::{NodeId, internal::SplitMix64};
use tokio::time::Instant;

use super::limits::FRAME_OVERHEAD;
use crate::Class;

/// Delay, loss and bandwidth of the link from one node to another.
///
/// Delays use tokio's timer, so they end on whole milliseconds. Probabilities lie between 0 and 1.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LinkProfile {
    /// Delay of every frame.
    pub delay: Duration,
    /// Additional random delay of each frame, uniform between zero and this value.
    pub jitter: Duration,
    /// Probability that a frame is lost. After a lost request or response, the caller waits until its
    /// deadline. After a lost cancellation, the handler continues. A lost frame of a transfer is sent again.
    pub loss: f64,
    /// Probability that a request or datagram arrives twice, so its handler runs twice. The real network never does
    /// this by itself; a caller that retries does. The first response counts.
    pub duplicate: f64,
    /// Probability that a frame may arrive after later frames of its class, by up to one more `delay +
    /// jitter`. All other frames arrive in the order sent.
    pub reorder: f64,
    /// Bytes per second; `None` is unlimited. Frames of a [`Class`] are transmitted in the order sent, and do not
    /// wait for those of a less urgent class. Datagrams count as most urgent.
    pub bandwidth: Option<u64>,
}

/// Counters of a [`MemoryNetwork`](super::MemoryNetwork).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryStats {
    /// Frames sent: requests, responses, cancellations, frames of transfers, and datagrams.
    pub sent: u64,
    /// Frames lost at random.
    pub lost: u64,
    /// Frames lost to a cut, when sent or on their way.
    pub cut: u64,
    /// Frames lost because 65,536 others were under way to the same node.
    pub overflowed: u64,
    /// Requests that arrived twice.
    pub duplicated: u64,
    /// Frames delivered out of order.
    pub reordered: u64,
    /// Hash over all frames: time, sender, receiver, size and outcome. With a paused clock, equal seeds and
    /// equal callers give equal hashes.
    pub trace: u64,
}

/// Kind of a frame, as far as it matters for the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Request,
    Response,
    Cancel,
    /// Frame of a transfer.
    Stream,
    /// Datagram, which may overtake others and arrive twice.
    Datagram,
}

/// Frame to be sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame {
    pub(super) kind: Kind,
    pub(super) class: Class,
    pub(super) method: u16,
    pub(super) len: usize,
}

/// Simulated outcome of sending a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendResult {
    /// The frame never arrives.
    Lost,
    /// The frame arrives, perhaps twice.
    Arrives { at: Instant, again: Option<Instant> },
}

/// State of the link from one node to another.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) profile: Option<LinkProfile>,
    pub(super) cut: bool,
    /// Whether port probes are refused, whatever runs at the other end.
    pub(super) refuses_probes: bool,
    chance: SplitMix64,
    /// Time at which everything sent so far in each class, and in the more urgent ones, has been transmitted.
    busy_until: [Option<Instant>; 4],
    /// Latest arrival in each class; later frames arrive no earlier.
    latest: [Option<Instant>; 4],
}

impl Link {
    pub(super) fn new(seed: u64, from: NodeId, to: NodeId) -> Self {
        Self {
            profile: None,
            cut: false,
            refuses_probes: false,
            chance: SplitMix64::of_link(seed, from, to),
            busy_until: [None; 4],
            latest: [None; 4],
        }
    }

    /// Determines the outcome of `frame`, sent at `now`, and counts it.
    pub(super) fn send(
        &mut self,
        default: &LinkProfile,
        frame: Frame,
        now: Instant,
        stats: &mut MemoryStats,
    ) -> SendResult {
        let profile = self.profile.unwrap_or(*default);
        if self.cut {
            stats.cut += 1;
            return SendResult::Lost;
        }
        // Always the same number of draws, so a change of one probability does not shift the other draws.
        let lost = self.chance.happens(profile.loss);
        let may_repeat = matches!(frame.kind, Kind::Request | Kind::Datagram);
        let again = self.chance.happens(profile.duplicate) && may_repeat;
        let reordered = self.chance.happens(profile.reorder);
        let jitter = self.chance.up_to(profile.jitter);
        let late = self.chance.up_to(profile.delay + profile.jitter);
        let left = self.transmit(&profile, frame, now);
        if lost {
            stats.lost += 1;
            return SendResult::Lost;
        }
        let mut at = left + profile.delay + jitter;
        if reordered {
            stats.reordered += 1;
            at += late;
        } else if frame.kind != Kind::Datagram
            && let Some(latest) = self.latest.get_mut(frame.class.index())
        {
            at = latest.map_or(at, |latest| latest.max(at));
            *latest = Some(at);
        }
        stats.duplicated += u64::from(again);
        SendResult::Arrives {
            at,
            again: again.then(|| at + late),
        }
    }

    /// Time at which the frame has been transmitted, after everything sent before it that is at least as urgent.
    fn transmit(&mut self, profile: &LinkProfile, frame: Frame, now: Instant) -> Instant {
        let Some(bandwidth) = profile.bandwidth else {
            return now;
        };
        let bytes = u64::try_from(frame.len.saturating_add(FRAME_OVERHEAD)).unwrap_or(u64::MAX);
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(bandwidth.max(1));
        let took = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        let delayed = self.busy_until.get_mut(frame.class.index()..).unwrap_or_default();
        for busy in delayed.iter_mut() {
            *busy = Some(busy.map_or(now, |busy| busy.max(now)) + took);
        }
        delayed.first().copied().flatten().unwrap_or(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_frames_pass_others_on_a_thin_link_and_use_its_bandwidth() {
        let thin = LinkProfile {
            bandwidth: Some(1_000),
            ..LinkProfile::default()
        };
        let mut link = Link::new(0, 1, 2);
        let now = Instant::now();
        let mut millis = |class, bytes: usize| {
            let frame = Frame {
                kind: Kind::Request,
                class,
                method: 0,
                len: bytes - FRAME_OVERHEAD,
            };
            (link.transmit(&thin, frame, now) - now).as_millis()
        };
        assert_eq!(millis(Class::Raft, 5_000), 5_000);
        assert_eq!(millis(Class::Control, 100), 100);
        assert_eq!(millis(Class::Raft, 100), 5_200);
        assert_eq!(millis(Class::Bulk, 100), 5_300);
    }
}
