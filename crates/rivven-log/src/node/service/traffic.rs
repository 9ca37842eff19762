//! [`Traffic`]: estimates the append rate of each replica from its growth between two runs of the periodic maintenance.
//! No I/O happens here.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use rivven_cluster::TopicId;
use tokio::time::Instant;

/// Time window of the moving average of the append rate. It is long, so that a short burst does not cause a partition
/// to be moved.
const MEMORY: Duration = Duration::from_mins(10);

/// The append rate is averaged over at least this time, even if the replica has only just arrived on this node.
const MIN_TIME_MS: u64 = 30_000;

/// If a replica gets no append for this long, its append rate counts as zero. Otherwise a finished import would still
/// count as traffic, and could cause a partition to be moved.
const IDLE: Duration = Duration::from_mins(1);

/// Offset range and size of one in-sync replica.
pub(in crate::node) struct Stored {
    pub(in crate::node) key: (TopicId, u32),
    pub(in crate::node) offsets: Range<u64>,
    pub(in crate::node) bytes: u64,
}

#[derive(Clone, Copy, Default)]
struct Flow {
    end: u64,
    /// Exponentially decaying sum of the appended bytes.
    recent_bytes: u64,
    /// Time for which the replica has been observed. It decays exponentially, like `recent_bytes`.
    ///
    /// The append rate is `recent_bytes` divided by this time. Dividing by the whole averaging window would give too
    /// low a rate for a replica that has only just moved to this node.
    recent_ms: u64,
    idle: Duration,
}

#[derive(Default)]
pub(in crate::node) struct Traffic {
    at: Option<Instant>,
    flows: BTreeMap<(TopicId, u32), Flow>,
}

impl Traffic {
    /// Updates the append rates of `replicas`, and forgets all other replicas.
    ///
    /// The size of a replica does not show how much was appended, because retention shrinks it. So the appended bytes
    /// are estimated as the number of new records times the mean size of the stored records.
    pub(in crate::node) fn record(&mut self, now: Instant, replicas: Vec<Stored>) {
        let elapsed = self.at.replace(now).map_or(Duration::ZERO, |at| now - at);
        let fade = |sum: u128| {
            u64::try_from(sum * MEMORY.as_millis() / (MEMORY + elapsed).as_millis()).unwrap_or(u64::MAX)
        };
        let flow = |Stored { key, offsets, bytes }| {
            let record_bytes = bytes
                .checked_div(offsets.end.saturating_sub(offsets.start))
                .unwrap_or(0);
            let mut flow = Flow {
                end: offsets.end,
                ..Flow::default()
            };
            if let Some(before) = self.flows.get(&key) {
                let appended = offsets
                    .end
                    .saturating_sub(before.end)
                    .saturating_mul(record_bytes);
                flow.recent_bytes = fade(u128::from(before.recent_bytes) + u128::from(appended));
                flow.recent_ms = fade(u128::from(before.recent_ms) + elapsed.as_millis());
                flow.idle = if appended == 0 {
                    before.idle + elapsed
                } else {
                    Duration::ZERO
                };
            }
            (key, flow)
        };
        self.flows = replicas.into_iter().map(flow).collect();
    }

    pub(in crate::node) fn bytes_per_second(&self, key: (TopicId, u32)) -> u64 {
        let flow = self.flows.get(&key).filter(|flow| flow.idle < IDLE);
        flow.map_or(0, |flow| {
            flow.recent_bytes.saturating_mul(1_000) / flow.recent_ms.max(MIN_TIME_MS)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_appends_give_their_rate_although_retention_keeps_the_size() {
        let key = (TopicId(1), 0);
        let mut traffic = Traffic::default();
        let began = Instant::now();
        for step in 0..6 {
            let offsets = step * 100..step * 100 + 500;
            traffic.record(
                began + Duration::from_secs(step * 10),
                vec![Stored {
                    key,
                    offsets,
                    bytes: 50_000,
                }],
            );
        }
        assert!((990..=1_000).contains(&traffic.bytes_per_second(key)));
        traffic.record(
            began + 2 * IDLE,
            vec![Stored {
                key,
                offsets: 500..1_000,
                bytes: 50_000,
            }],
        );
        assert_eq!(traffic.bytes_per_second(key), 0);
        traffic.record(began + Duration::from_hours(1), Vec::new());
        assert!(traffic.flows.is_empty());
    }
}
