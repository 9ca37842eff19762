//! [`Condition`]: a node's own measurements of how slow its disk, process and network link are.

use std::{collections::VecDeque, time::Duration};

use serde::{Deserialize, Serialize};

/// Interval at which a node samples the delays of its disk and its process.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// Number of samples that are kept.
const SAMPLES: usize = 15;

/// Number of outliers that are left out of the mean timer delay. The longest delays are left out, because isolated
/// pauses do not mean that the process is starved of CPU time.
const PAUSES: usize = 2;

/// A process counts as starved of CPU time once its timers fire this late on average. On a machine that is merely busy,
/// the delay is smaller.
pub(crate) const STARVED: Duration = Duration::from_millis(40);

/// Observations of a node about its own speed. The struct is sent in answer to a call from the controller, so its
/// fields must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Condition {
    /// Duration of a write to the node's disk: the 25th percentile over the last 3 s.
    pub sync: Duration,
    /// Mean delay with which the timers of the process have fired. A long delay means that the process gets too little
    /// CPU time.
    ///
    /// If stalls of the process have made its `bandwidth` much lower than that of the other voters, and the longest
    /// stall exceeds that mean, this field holds the longest stall instead.
    pub late: Duration,
    /// Last measurement of the link. Set only while the link is full, or much slower than the links of the other
    /// voters.
    pub bandwidth: Option<Bandwidth>,
    /// Whether the Raft writes made through this node are slow. They are slow if they wait for a second or more, or if
    /// they are throttled because links or disks are busy.
    pub are_writes_slow: bool,
    /// Whether this node has recently found, as the controller, that its own link is flapping. The next controller has
    /// not seen those outages, and learns of them from this flag.
    pub has_flapped: bool,
}

/// Rates of the link of a node, in bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Bandwidth {
    /// Bandwidth of the node's own link. The node measures its rate to the other voters, and adds up these rates.
    pub own: u64,
    /// Bandwidth that a majority of the voters reaches, for comparison with `own`. It is `None` unless the node's own
    /// link counts as slow, which means that `own` is far below this bandwidth.
    pub of_others: Option<u64>,
}

impl Condition {
    /// Whether the process gets too little CPU time.
    pub fn is_starved(&self) -> bool {
        self.late >= STARVED
    }
}

/// Last measurement of this node's link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MeasuredLink {
    pub(crate) bandwidth: Bandwidth,
    /// Longest time for which the process was stalled while it measured the link. Zero if all stalls together took less
    /// than half of the measurement, because they then do not explain a low rate.
    pub(crate) stall: Duration,
}

impl MeasuredLink {
    /// Returns `None` if the measurement says nothing about the link or the process.
    ///
    /// That is so if the process has stalled, but the rate is not much lower than that of the other voters. The link
    /// then only seems full, and a single stall is no reason to move leaders: any busy machine has some.
    pub(crate) fn new(bandwidth: Bandwidth, stall: Duration) -> Option<Self> {
        let is_slow = bandwidth.of_others.is_some();
        (is_slow || stall.is_zero()).then_some(Self { bandwidth, stall })
    }
}

/// Delays of this node at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    /// Latency of the disk.
    pub(crate) sync: Duration,
    /// Delay with which the timer for this sample has fired.
    pub(crate) late: Duration,
    pub(crate) are_writes_slow: bool,
}

/// Latest samples.
#[derive(Debug)]
pub(crate) struct Samples {
    /// All kept samples, the oldest first.
    all: VecDeque<Sample>,
    /// Latency of the disk. Set only while the disk counts as slow.
    pub(crate) slow_disk: Option<Duration>,
}

impl Default for Samples {
    fn default() -> Self {
        Self {
            all: [Sample::default(); SAMPLES].into(),
            slow_disk: None,
        }
    }
}

impl Samples {
    /// Adds `sample`, and drops the oldest sample.
    ///
    /// The disk starts to count as slow once three quarters of the samples reach `slow_sync`. It stops counting as slow
    /// once three quarters of the samples are below `slow_sync`.
    ///
    /// This hysteresis is needed for a disk that stalls periodically. On such a disk, the writes near the end of each
    /// stall still look fast.
    pub(crate) fn push(&mut self, sample: Sample, slow_sync: Duration) {
        self.all.pop_front();
        self.all.push_back(sample);
        let syncs = self.sorted(|sample| sample.sync);
        let slow_at = |position| syncs.clone().nth(position).filter(|sync| *sync >= slow_sync);
        let lower_quartile = slow_at(SAMPLES / 4);
        let upper_quartile = slow_at(SAMPLES * 3 / 4);
        let was_slow = self.slow_disk.is_some();
        self.slow_disk = lower_quartile.or(upper_quartile.filter(|_| was_slow));
    }

    fn sorted(&self, field: fn(&Sample) -> Duration) -> std::vec::IntoIter<Duration> {
        let mut values: Vec<Duration> = self.all.iter().map(field).collect();
        values.sort_unstable();
        values.into_iter()
    }

    pub(crate) fn condition(&self, bandwidth: Option<Bandwidth>) -> Condition {
        let late: Duration = self.sorted(|sample| sample.late).take(SAMPLES - PAUSES).sum();
        let latest = self.all.iter().rev().take(SAMPLES / 3);
        Condition {
            sync: self
                .sorted(|sample| sample.sync)
                .nth(SAMPLES / 4)
                .unwrap_or_default(),
            late: late / u32::try_from(SAMPLES - PAUSES).unwrap_or(1),
            bandwidth,
            has_flapped: false,
            // Writes count as slow if they were slow in at least 3 of the last 5 samples, which span about a second.
            are_writes_slow: latest.filter(|sample| sample.are_writes_slow).count() > SAMPLES / 6,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples with these delays of disk and process, in ms.
    fn sampled(delays: &[u64]) -> Samples {
        let mut samples = Samples::default();
        for delay in delays.iter().copied().map(Duration::from_millis) {
            let sample = Sample {
                sync: delay,
                late: delay,
                are_writes_slow: false,
            };
            samples.push(sample, Duration::from_millis(250));
        }
        samples
    }

    fn after(delays: &[u64]) -> (u128, bool) {
        let condition = sampled(delays).condition(None);
        (condition.sync.as_millis(), condition.is_starved())
    }

    #[test]
    fn lasting_delays_count_and_single_stalls_do_not() {
        assert_eq!(after(&[5_000, 1, 5_000]), (0, false));
        assert_eq!(after(&[20; 15]), (20, false));
        assert_eq!(after(&[600; 11]), (0, true));
        assert_eq!(after(&[600; 12]), (600, true));
        assert_eq!(after(&[1, 1, 300].repeat(5)), (1, true));
        assert_eq!(after(&[[600; 15].as_slice(), &[1; 4]].concat()).0, 1);
    }

    #[test]
    fn a_slow_disk_stays_slow_while_some_of_its_writes_are_fast() {
        let slow = |phases: &[&[u64]]| sampled(&phases.concat()).slow_disk.map(|sync| sync.as_millis());
        let mixed = [50, 50, 400].repeat(10);
        assert_eq!(slow(&[&mixed]), None);
        assert_eq!(slow(&[&[600; 12], &mixed]), Some(400));
        assert_eq!(slow(&[&[600; 12], &[1; 12]]), None);
    }

    #[test]
    fn a_stall_is_reported_only_if_it_makes_the_link_slower_than_the_others() {
        let reported = |of_others, stall_ms| {
            let bandwidth = Bandwidth { own: 1, of_others };
            MeasuredLink::new(bandwidth, Duration::from_millis(stall_ms)).map(|link| link.stall.as_millis())
        };
        assert_eq!(reported(Some(10), 90), Some(90));
        assert_eq!(reported(None, 90), None);
        assert_eq!(reported(None, 0), Some(0), "the link is really full");
    }

    #[test]
    fn conditions_have_a_fixed_encoding() {
        let condition = Condition {
            sync: Duration::from_secs(1),
            late: Duration::from_nanos(2),
            bandwidth: Some(Bandwidth {
                own: 3,
                of_others: Some(4),
            }),
            are_writes_slow: true,
            has_flapped: false,
        };
        assert_eq!(
            postcard::to_vec(&condition).unwrap(),
            [1, 0, 0, 2, 1, 3, 1, 4, 1, 0]
        );
    }
}
