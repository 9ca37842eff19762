//! [`LinkWatch`]: decides when a node measures its link, and what the result means. Pure.
//!
//! Traffic shows only that a link is full, not whether that of another node would carry more. So a node with much
//! traffic and a symptom measures its own link, and if that is full, asks the other voters to measure theirs.

pub(crate) mod measure;

use std::time::Duration;

use tokio::time::Instant;

use crate::{condition::Bandwidth, fitness::limits::FASTER};

/// Traffic in bytes per second below which the link is not the cause of a symptom.
const MIN_TRAFFIC: u64 = 32 << 10;

/// Rate from which a link is not judged, in bytes per second: 128 Mbit/s. Beyond it the measurement shows the processor
/// as much as the link.
const MAX_RATE: u64 = 16_000_000;

/// Pause before the measurement that confirms a low rate.
const CONFIRM_PAUSE: Duration = Duration::from_millis(500);

/// Shortest pause between other measurements. It doubles while a symptom lasts and the link is not full.
const MIN_PAUSE: Duration = Duration::from_secs(3);
const MAX_PAUSE: Duration = Duration::from_secs(24);

/// Time for which a slow link counts after it was last full.
const MEMORY: Duration = Duration::from_secs(60);

/// State of the measurements of one node.
#[derive(Debug)]
pub(crate) struct LinkWatch {
    /// Bytes per second that the node sends and receives: a peak that decays, since large messages come in bursts.
    traffic: u64,
    /// Number of observations in a row with traffic and a symptom.
    symptoms: u32,
    /// Last measurement if the link was full or slow, with the traffic at that time.
    found: Option<Bandwidth>,
    traffic_then: u64,
    /// Number of measurements in a row that were much lower than those of the others.
    lows: u32,
    was_full: Instant,
    next: Instant,
    pause: Duration,
}

impl LinkWatch {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            traffic: 0,
            symptoms: 0,
            found: None,
            traffic_then: 0,
            lows: 0,
            was_full: now,
            next: now,
            pause: MIN_PAUSE,
        }
    }

    /// Records the `traffic`, and whether requests or packets are late. Returns whether a measurement is due.
    pub(crate) fn observe(&mut self, now: Instant, traffic: u64, has_symptom: bool) -> bool {
        self.traffic = traffic.max(self.traffic / 4 * 3);
        let counts = has_symptom && self.traffic >= MIN_TRAFFIC;
        self.symptoms = if counts {
            self.symptoms.saturating_add(1)
        } else {
            0
        };
        if self.lows > 0 {
            return now >= self.next;
        }
        if self.symptoms == 0 && now >= self.next {
            (self.found, self.pause) = (None, MIN_PAUSE);
        }
        // A link that has become slower does not wait for the end of a long pause.
        let has_fallen = self.traffic < self.traffic_then / 2 && now + self.pause >= self.next + MIN_PAUSE;
        self.symptoms >= 2 && (now >= self.next || has_fallen)
    }

    /// Whether the rate `own` needs a comparison with those of the others.
    pub(crate) const fn is_doubtful(&self, own: u64) -> bool {
        own < MAX_RATE && (self.is_full(own) || self.lows > 0)
    }

    /// Records a measurement, and the rate that most voters reach. A failed one ends every finding.
    pub(crate) fn measured(&mut self, now: Instant, own: Option<u64>, usual: Option<u64>) {
        let own = own.filter(|own| self.is_doubtful(*own));
        if own.is_some_and(|own| self.is_full(own)) {
            self.was_full = now;
        }
        // Half the factor ends a finding, so that one near the limit does not come and go.
        let factor = u64::from(if self.lows > 1 { FASTER / 2 } else { FASTER });
        let is_low = |usual: &u64| own.is_some_and(|own| own.saturating_mul(factor) <= *usual);
        let of_others = usual.filter(|usual| is_low(usual) && now < self.was_full + MEMORY);
        self.lows = of_others.map_or(0, |_| self.lows.saturating_add(1));
        let own = own.filter(|own| of_others.is_some() || self.is_full(*own));
        self.found = own.map(|own| Bandwidth {
            own,
            of_others: of_others.filter(|_| self.lows > 1),
        });
        self.pause = match self.lows {
            // Other load may have slowed the measurements of the others.
            0 if self.found.is_some() => MIN_PAUSE * 2,
            0 if self.traffic_then > 0 => (self.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE),
            1 => CONFIRM_PAUSE,
            _ => MIN_PAUSE,
        };
        (self.next, self.traffic_then) = (now + self.pause, self.traffic);
    }

    /// Last measurement, while the link is full or much slower than those of the others.
    pub(crate) fn bandwidth(&self) -> Option<Bandwidth> {
        self.found
            .filter(|found| found.of_others.is_some() || self.is_full(found.own))
    }

    /// A measurement shares the link with the traffic, which uses only some of the connections and directions.
    const fn is_full(&self, own: u64) -> bool {
        self.traffic.saturating_mul(3) >= own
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
        let (mut watch, mut measurements) = (LinkWatch::new(now), 0);
        for &(seconds, traffic, has_symptom, own, usual) in phases {
            for _ in 0..seconds * 2 {
                now += Duration::from_millis(500);
                if watch.observe(now, traffic, has_symptom) {
                    measurements += 1;
                    watch.measured(now, Some(own), watch.is_doubtful(own).then_some(usual));
                }
            }
        }
        (watch.bandwidth().map(|found| found.of_others), measurements)
    }

    #[test]
    fn a_link_is_measured_only_with_traffic_and_a_symptom_and_ever_less_often() {
        assert_eq!(after(&[(60, 1_000, true, MB, 100 * MB)]), (None, 0));
        assert_eq!(after(&[(60, MB, false, MB, 100 * MB)]), (None, 0));
        assert_eq!(after(&[(60, MB, true, 100 * MB, 100 * MB)]), (None, 5));
    }

    #[test]
    fn a_full_link_is_slow_only_if_those_of_the_others_are_much_faster() {
        assert_eq!(after(&[(2, MB, true, MB, 100 * MB)]), (Some(Some(100 * MB)), 2));
        assert_eq!(after(&[(9, MB, true, MB, 3 * MB)]).0, Some(None));
        assert_eq!(after(&[(9, MB, true, 10 * MB, 100 * MB)]).0, None, "not full");
        let busy = (40, 50 * MB, true, 50 * MB, 50 * MB);
        assert_eq!(after(&[busy, (5, MB, true, MB, 50 * MB)]).0, Some(Some(50 * MB)));
    }

    #[test]
    fn a_finding_ends_with_its_cause_or_a_minute_after_the_load() {
        let slow = (5, MB, true, MB, 100 * MB);
        assert_eq!(after(&[slow, (3, MB, false, 100 * MB, 100 * MB)]).0, None);
        assert!(after(&[slow, (50, 0, false, MB, 100 * MB)]).0.is_some());
        assert_eq!(after(&[slow, (65, 0, false, MB, 100 * MB)]).0, None);
    }
}
