//! [`LinkWatch`]: decides when a node measures the bandwidth of its network link, and interprets the result. Does no
//! I/O.

mod bursts;
pub(crate) mod measure;
mod stalls;

use std::time::Duration;

use tokio::time::Instant;

use crate::{condition::Bandwidth, fitness::limits::FASTER};

/// If the node's traffic is below this many bytes per second, delays are not blamed on the link, and the link is not
/// measured.
const MIN_TRAFFIC: u64 = 32 << 10;

/// A link that reaches this rate never counts as full or slow. The unit is bytes per second, so the value is 128
/// Mbit/s. Above this rate, a measurement reflects the speed of the processor as much as that of the link.
const MAX_RATE: u64 = 16_000_000;

/// A link counts as full (saturated) if its measured bandwidth is at most this many times the node's current traffic.
///
/// A factor of 1 would miss full links, for two reasons. The measurement shares the link with the traffic. Also, the
/// traffic uses only some of the node's connections, and not always both directions.
const FULL: u64 = 3;

/// Minimum pause before the node repeats a bandwidth measurement that has failed, or has found an unusually low rate.
/// The node checks only once per observation interval whether a measurement is due. This pause is shorter than that
/// interval, so in practice the measurement is repeated at the next check.
const CONFIRM_PAUSE: Duration = Duration::from_millis(250);

/// Maximum number of quick retries after consecutive failed bandwidth measurements. A quick retry waits only for
/// [`CONFIRM_PAUSE`].
///
/// A link that has just become slow loses many packets, so its first measurements often fail and must be retried. On a
/// node that is far from the others, every measurement fails, so the retries must be limited.
const RETRIES: u32 = 6;

/// Pause between the measurements of a slow link.
const WATCH_PAUSE: Duration = Duration::from_secs(3);

/// Bounds of the pause between two bandwidth measurements of a link that does not count as slow. The pause starts at
/// `MIN_PAUSE`. As long as the node keeps seeing delays, it doubles after each measurement, up to `MAX_PAUSE`.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(16);

/// Time for which this node caches the bandwidth that the other voters have measured on their own links. After this
/// time, it asks them to measure again.
const USUAL_MEMORY: Duration = Duration::from_secs(10);

/// A link that counts as slow returns to normal if no measurement has found it full (saturated by the node's traffic)
/// for this long.
const MEMORY: Duration = Duration::from_secs(60);

// Otherwise a slow link would return to normal between two of its measurements.
const _: () = assert!(MEMORY.as_millis() > WATCH_PAUSE.as_millis());

/// Tracks the measurements of this node's link, and decides whether the link is slow.
///
/// # Terms
///
/// - A *symptom* is a queue on the path to a quorum, a slow write, or a late renewal of the lease.
/// - A link is *full* if its measured rate is below [`MAX_RATE`], and at most [`FULL`] times its traffic.
/// - The *usual* rate is the rate that a majority of the voters reach when they measure their own links.
/// - This node's rate is *low* if the usual rate is at least [`FASTER`] times as high.
///
/// # Rule
///
/// A node measures its link once two observations in a row show both a symptom and traffic of at least
/// [`MIN_TRAFFIC`]. If the link is full, the node also asks the other voters for the usual rate.
///
/// | Low rates in a row | [`Speed`] | Next measurement |
/// |---|---|---|
/// | none | `Normal` | while the symptom lasts, after a pause that doubles up to [`MAX_PAUSE`] |
/// | one | `Suspect` | after [`CONFIRM_PAUSE`] |
/// | two or more | `Slow` | every [`WATCH_PAUSE`], even without a symptom |
///
/// A link stops counting as slow once it reaches more than half of the usual rate. It also stops counting as slow once
/// it has not been full for [`MEMORY`].
///
/// # Reasons
///
/// Observing the traffic can show that a link is full, but not whether another node has a faster link. That takes a
/// measurement. A measurement takes bandwidth from the traffic, so a healthy node does not measure.
///
/// The controller moves leaderships away from a slow node. The node's symptoms then end, although its link is still
/// slow. The link must therefore keep counting as slow after the symptoms have ended.
#[derive(Debug)]
pub(crate) struct LinkWatch {
    /// Bytes per second that the node sends and receives. Large messages come in bursts, so the value follows each peak
    /// at once, and then decays gradually.
    traffic: u64,
    /// Bytes per second that the node was sending and receiving (`traffic`) when it last measured its bandwidth.
    measured_traffic: u64,
    /// Number of consecutive observations in which the link looked congested. That means that the traffic was at least
    /// `MIN_TRAFFIC`, and that packets were queueing or requests were late.
    symptoms: u32,
    /// Whether the last observation found packets waiting in a queue on the network path.
    has_queue: bool,
    /// Bandwidth from the last measurement. It is kept only if the node's traffic saturated the link, or if the link
    /// was much slower than the links of the other voters.
    found: Option<Bandwidth>,
    speed: Speed,
    /// Number of measurements in a row that have failed.
    failures: u32,
    /// Time of the last measurement that found the link full.
    was_full: Instant,
    /// Cached bandwidth that most voters have measured on their own links. This node's bandwidth is compared with it.
    /// The cache is cleared when this node's link counts as normal, so that a later comparison does not use an outdated
    /// value.
    usual: Option<UsualRate>,
    /// Earliest time of the next measurement.
    next: Instant,
    /// Pause that will follow the next measurement, if that measurement finds the link's speed normal.
    pause: Duration,
}

/// Conclusion from the latest measurements of the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Speed {
    Normal,
    /// The last measured rate was much lower than that of most voters. A second measurement has to confirm this.
    Suspect,
    /// The last two measured rates were much lower than that of most voters.
    Slow,
}

/// Baseline against which this node's bandwidth is compared: the bandwidth that a majority of the voters have measured
/// on their own links. Includes the time of that measurement.
#[derive(Clone, Copy, Debug)]
struct UsualRate {
    bytes_per_second: u64,
    measured: Instant,
}

impl LinkWatch {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            traffic: 0,
            measured_traffic: 0,
            symptoms: 0,
            has_queue: false,
            found: None,
            speed: Speed::Normal,
            failures: 0,
            was_full: now,
            usual: None,
            next: now,
            pause: MIN_PAUSE,
        }
    }

    /// Records one observation: the `traffic` in bytes per second, whether packets wait in a queue, and whether
    /// requests are late. Returns whether a measurement is due.
    pub(crate) fn observe(&mut self, now: Instant, traffic: u64, has_queue: bool, is_late: bool) -> bool {
        let has_queue_emptied = self.has_queue && !has_queue;
        self.has_queue = has_queue;
        self.traffic = traffic.max(self.traffic / 4 * 3);
        let has_symptom = (has_queue || is_late) && self.traffic >= MIN_TRAFFIC;
        self.symptoms = if has_symptom {
            self.symptoms.saturating_add(1)
        } else {
            0
        };
        if self.speed != Speed::Normal {
            return now >= self.next;
        }
        // The delays have ended. Forget the last measurement and reset the backoff, so that new delays are investigated
        // from scratch.
        if self.symptoms == 0 && now >= self.next {
            self.found = None;
            self.pause = MIN_PAUSE;
            self.failures = 0;
        }
        // If the last measurement may be outdated, measure again sooner. It may be outdated in two cases:
        // - The traffic has halved since then, which suggests that the link has become slower.
        // - Packets have stopped queueing, which suggests that the link is no longer full.
        if self.traffic < self.measured_traffic / 2 || (has_queue_emptied && self.found.is_some()) {
            self.next = self.next.min(now + MIN_PAUSE);
            self.pause = MIN_PAUSE;
        }
        self.symptoms >= 2 && now >= self.next
    }

    /// Rate, in bytes per second, that is high enough to show that the link is neither saturated nor slow. A bandwidth
    /// measurement can stop as soon as it reaches this rate, because the exact bandwidth then does not matter.
    pub(crate) fn sufficient_rate(&self) -> u64 {
        match self.speed {
            Speed::Normal => MAX_RATE.min(self.traffic.saturating_mul(FULL).saturating_add(1)),
            Speed::Suspect | Speed::Slow => MAX_RATE,
        }
    }

    /// Whether the other voters must be asked to measure their links, so that this node's rate `own` can be compared
    /// with their rates.
    pub(crate) fn needs_comparison(&self, now: Instant, own: u64) -> bool {
        self.may_be_limited(own)
            && self
                .usual
                .is_none_or(|usual| now >= usual.measured + USUAL_MEMORY)
    }

    /// Records the bandwidth `usual` that a majority of the voters have measured on their own links. The caller passes
    /// `None` if that bandwidth is unknown, or is not much higher than this node's bandwidth.
    pub(crate) fn compared(&mut self, now: Instant, usual: Option<u64>) {
        self.usual = usual.map(|bytes_per_second| UsualRate {
            bytes_per_second,
            measured: now,
        });
    }

    /// Records the measured rate of this node's link. `own` is `None` if the measurement has failed, which is no
    /// evidence for or against a slow link.
    pub(crate) fn measured(&mut self, now: Instant, own: Option<u64>) {
        match own {
            Some(own) => {
                self.failures = 0;
                self.judge(now, own);
            }
            None => self.failures = self.failures.saturating_add(1),
        }
        if now >= self.was_full + MEMORY {
            self.found = None;
            self.speed = Speed::Normal;
        }
        if self.speed == Speed::Normal {
            self.usual = None;
        }
        self.measured_traffic = self.traffic;
        self.next = now + self.advance_pause();
    }

    /// Returns the pause before the next measurement, and advances the backoff for the following pause.
    fn advance_pause(&mut self) -> Duration {
        debug_assert!(
            (MIN_PAUSE..=MAX_PAUSE).contains(&self.pause),
            "the backoff stays within its limits"
        );
        if self.speed != Speed::Normal {
            self.pause = MIN_PAUSE;
        }
        match self.speed {
            Speed::Normal if (1..=RETRIES).contains(&self.failures) => CONFIRM_PAUSE,
            Speed::Normal => {
                let pause = self.pause;
                self.pause = MAX_PAUSE.min(pause * 2);
                pause
            }
            Speed::Suspect if self.failures <= RETRIES => CONFIRM_PAUSE,
            Speed::Suspect => MIN_PAUSE,
            Speed::Slow => WATCH_PAUSE,
        }
    }

    fn judge(&mut self, now: Instant, own: u64) {
        let is_full = own < MAX_RATE && self.is_full(own);
        if is_full {
            self.was_full = now;
        }
        // A link becomes slow when most voters are `FASTER` times as fast. It then stays slow as long as they are
        // `FASTER / 2` times as fast. This hysteresis keeps a link near the threshold from switching back and forth.
        let factor = u64::from(match self.speed {
            Speed::Normal | Speed::Suspect => FASTER,
            Speed::Slow => FASTER / 2,
        });
        let usual = self.usual.map(|usual| usual.bytes_per_second);
        let is_low =
            self.may_be_limited(own) && usual.is_some_and(|usual| own.saturating_mul(factor) <= usual);
        self.speed = match self.speed {
            _ if !is_low => Speed::Normal,
            Speed::Normal => Speed::Suspect,
            Speed::Suspect | Speed::Slow => Speed::Slow,
        };
        self.found = (is_full || is_low).then_some(Bandwidth {
            own,
            of_others: usual.filter(|_| self.speed == Speed::Slow),
        });
    }

    /// Whether this node's link may be a bottleneck, given its measured rate `own`. Only then is `own` worth comparing
    /// with the rates of the other voters.
    ///
    /// The link may be a bottleneck if the node's traffic saturates it, or if the previous comparison found it much
    /// slower than the other voters' links.
    fn may_be_limited(&self, own: u64) -> bool {
        own < MAX_RATE && (self.is_full(own) || self.speed != Speed::Normal)
    }

    /// Returns the last measurement if the link is full, or if it is much slower than the links of the other voters.
    pub(crate) fn bandwidth(&self) -> Option<Bandwidth> {
        debug_assert_eq!(
            self.found.is_some_and(|found| found.of_others.is_some()),
            self.speed == Speed::Slow,
            "the rate of the other voters is reported exactly while the link is slow"
        );
        self.found
            .filter(|found| found.of_others.is_some() || self.is_full(found.own))
    }

    const fn is_full(&self, own: u64) -> bool {
        self.traffic.saturating_mul(FULL) >= own
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// Seconds, traffic, whether there is a symptom, own rate, and that of the others.
    type Phase = (u32, u64, bool, u64, u64);

    /// Finding after the phases, and the number of measurements.
    fn after(phases: &[Phase]) -> (Option<Option<u64>>, u32) {
        let mut now = Instant::now();
        let mut watch = LinkWatch::new(now);
        let mut measurements = 0;
        for &(seconds, traffic, has_symptom, own, usual) in phases {
            for _ in 0..seconds * 2 {
                now += Duration::from_millis(500);
                if watch.observe(now, traffic, has_symptom, false) {
                    measurements += 1;
                    if watch.needs_comparison(now, own) {
                        watch.compared(now, Some(usual));
                    }
                    watch.measured(now, Some(own));
                }
            }
        }
        (watch.bandwidth().map(|found| found.of_others), measurements)
    }

    #[test]
    fn a_link_is_measured_only_with_traffic_and_a_symptom_and_ever_less_often() {
        assert_eq!(after(&[(60, 1_000, true, MB, 100 * MB)]), (None, 0));
        assert_eq!(after(&[(60, MB, false, MB, 100 * MB)]), (None, 0));
        assert_eq!(after(&[(60, MB, true, 100 * MB, 100 * MB)]), (None, 7));
    }

    #[test]
    fn a_full_link_is_slow_only_if_those_of_the_others_are_much_faster() {
        assert_eq!(after(&[(2, MB, true, MB, 100 * MB)]), (Some(Some(100 * MB)), 2));
        assert_eq!(after(&[(9, MB, true, MB, 3 * MB)]).0, Some(None));
        assert_eq!(after(&[(9, MB, true, 10 * MB, 100 * MB)]).0, None, "not full");
        let busy = (40, 50 * MB, true, 50 * MB, 50 * MB);
        assert_eq!(after(&[busy, (4, MB, true, MB, 50 * MB)]).0, Some(Some(50 * MB)));
    }

    #[test]
    fn a_link_is_no_longer_full_soon_after_its_queue_has_gone() {
        let full = (17, MB, true, MB, MB);
        let calm = (2, MB, false, 100 * MB, 100 * MB);
        assert_eq!(after(&[full]).0, Some(None));
        assert_eq!(after(&[full, calm]).0, None);
    }

    #[test]
    fn the_rate_of_the_others_is_not_carried_over_to_a_later_fault() {
        let slow = (2, MB, true, MB, 100 * MB);
        let healed = (3, MB, false, 100 * MB, 100 * MB);
        assert_eq!(after(&[slow, healed, (3, MB, true, MB, MB)]).0, Some(None));
    }

    #[test]
    fn a_measurement_that_ends_early_neither_begins_nor_keeps_a_finding() {
        let mut watch = LinkWatch::new(Instant::now());
        let now = Instant::now();
        watch.observe(now, MB, true, false);
        assert!(watch.sufficient_rate() < 4 * MB, "it ends early");
        assert!(!watch.needs_comparison(now, watch.sufficient_rate()));
        watch.compared(now, Some(1_000 * MB));
        watch.measured(now, Some(MB));
        watch.measured(now, Some(MB));
        assert!(watch.bandwidth().is_some_and(|found| found.of_others.is_some()));
        watch.measured(now, Some(watch.sufficient_rate()));
        assert!(watch.bandwidth().is_none());
    }

    /// Finding after `seconds` with a symptom, and the number of measurements. Those beyond `results` fail.
    fn with_failures(seconds: u32, results: &[Option<u64>]) -> (Option<u64>, u32) {
        let mut watch = LinkWatch::new(Instant::now());
        let begun = Instant::now();
        let mut results = results.iter().copied();
        let mut measurements = 0;
        for now in (1..=seconds * 2).map(|step| begun + Duration::from_millis(500) * step) {
            if watch.observe(now, MB, false, true) {
                measurements += 1;
                let own = results.next().flatten();
                if own.is_some_and(|own| watch.needs_comparison(now, own)) {
                    watch.compared(now, Some(100 * MB));
                }
                watch.measured(now, own);
            }
        }
        (watch.bandwidth().and_then(|found| found.of_others), measurements)
    }

    #[test]
    fn a_failed_measurement_is_repeated_soon_and_ends_no_finding() {
        let results = [None, None, None, Some(MB), None, None, Some(MB)];
        assert_eq!(with_failures(4, &results), (Some(100 * MB), 7));
        assert_eq!(with_failures(10, &results), (Some(100 * MB), 9));
    }

    #[test]
    fn measurements_that_always_fail_become_rare() {
        assert_eq!(with_failures(60, &[]), (None, 7 + RETRIES));
    }

    #[test]
    fn a_finding_ends_with_its_cause_or_a_minute_after_the_load() {
        let slow = (5, MB, true, MB, 100 * MB);
        assert_eq!(after(&[slow, (3, MB, false, 100 * MB, 100 * MB)]).0, None);
        assert!(after(&[slow, (50, 0, false, MB, 100 * MB)]).0.is_some());
        assert_eq!(after(&[slow, (65, 0, false, MB, 100 * MB)]).0, None);
    }
}
