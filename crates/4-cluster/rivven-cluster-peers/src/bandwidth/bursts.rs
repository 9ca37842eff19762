//! [`Bursts`]: decides the sizes of the bursts of echo calls in one bandwidth measurement. Does no I/O.

use std::time::Duration;

use super::FULL;

/// Size of the first burst, and the size limit of any burst, in bytes.
const MIN_BURST: usize = 4 << 10;
const MAX_BURST: usize = 1 << 20;

/// Factor by which a burst may be larger than the one before.
const GROWTH: usize = 4;

/// Ever larger bursts of echo calls to one node. The last burst gives the result of the measurement.
///
/// # Rule
///
/// A burst is the last one if it takes about the target duration. It is also the last one if it has as many bytes as
/// the measuring node transfers in a second, or [`MAX_BURST`].
///
/// # Reasons
///
/// A link that carries the traffic of a second in a fraction of a second is not full, and a larger burst would show
/// nothing more. A smaller burst would not do, because a rate limiter may let the traffic of a second pass at once.
///
/// The cost of a measurement thus follows the traffic of the node. That matters when the cluster has no leader. All
/// members then renew their leases late, and all of them send their bursts to the same few voters.
#[derive(Debug)]
pub(super) struct Bursts {
    /// Size of the current burst.
    bytes: usize,
    /// Size of a burst that is the last one even if it takes no time.
    largest: usize,
    /// Target duration of a burst, without the round-trip time.
    target: Duration,
}

impl Bursts {
    /// Begins with the smallest burst. `sufficient` is the [rate](super::LinkWatch::sufficient_rate) from which the
    /// exact bandwidth does not matter.
    pub(super) fn new(target: Duration, sufficient: u64) -> Self {
        let traffic = usize::try_from(sufficient.div_ceil(FULL)).unwrap_or(usize::MAX);
        Self {
            bytes: MIN_BURST,
            largest: traffic.min(MAX_BURST),
            target,
        }
    }

    /// Size of the current burst.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a burst that `took` this time, without the round-trip time, was limited by the bandwidth of the link.
    pub(super) fn is_long_enough(&self, took: Duration) -> bool {
        took >= self.target * 2 / 3
    }

    /// Returns the bursts that follow the current one, which `took` this time. Returns `None` if it was the last.
    pub(super) fn after(&self, took: Duration) -> Option<Self> {
        if self.is_long_enough(took) || self.bytes >= self.largest {
            return None;
        }
        // Grow the bursts quickly, so that few are needed, because each burst delays Raft log entries. But cap the next
        // burst at the bytes that the link can carry in the target duration, judging by the current burst.
        let fitting = self.bytes as u128 * self.target.as_micros() / took.as_micros().max(1);
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
        let bytes = self.largest.min(self.bytes * GROWTH).min(fitting);
        Some(Self { bytes, ..*self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Duration = Duration::from_millis(50);
    const KIB: u64 = 1 << 10;

    /// Sizes in KiB of the bursts of a node with this `traffic`, on a link with this `bandwidth`.
    fn sizes(traffic: u64, bandwidth: u64) -> Vec<u64> {
        let took = |bursts: &Bursts| Duration::from_micros(bursts.bytes() as u64 * 1_000_000 / bandwidth);
        let first = Bursts::new(TARGET, traffic * FULL);
        let bursts = std::iter::successors(Some(first), |bursts| bursts.after(took(bursts)));
        bursts.map(|bursts| bursts.bytes() as u64 / KIB).collect()
    }

    #[test]
    fn on_a_fast_link_the_last_burst_is_the_traffic_of_a_second() {
        let fast = 1 << 30;
        assert_eq!(sizes(32 * KIB, fast), [4, 16, 32]);
        assert_eq!(sizes(500 * KIB, fast), [4, 16, 64, 256, 500]);
        assert_eq!(sizes(5_000 * KIB, fast), [4, 16, 64, 256, 1_024]);
    }

    #[test]
    fn on_a_slow_link_the_last_burst_takes_the_target_duration() {
        assert_eq!(sizes(500 * KIB, 600 * KIB), [4, 16, 30]);
        assert_eq!(sizes(500 * KIB, 100 * KIB), [4]);
    }
}
