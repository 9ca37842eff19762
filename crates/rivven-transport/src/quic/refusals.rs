//! Rate limit for log messages about refused connections.

use std::{collections::BTreeMap, net::IpAddr};

use tokio::time::Instant;

use crate::limits::{MAX_REFUSAL_KEYS, REFUSAL_LOG_INTERVAL};

/// Address without port, and the cause of a refusal: its label in metrics, and the code in the close frame. The port
/// changes with every attempt.
pub(super) type Key = (IpAddr, &'static str, u64);

/// Time of the last log message, and number of refusals suppressed since.
#[derive(Debug)]
struct LogEntry {
    at: Instant,
    suppressed: u64,
}

/// Refusals of the last [`REFUSAL_LOG_INTERVAL`].
///
/// Beyond [`MAX_REFUSAL_KEYS`], all others share the key `None`.
#[derive(Debug, Default)]
pub(super) struct RefusalLog(BTreeMap<Option<Key>, LogEntry>);

impl RefusalLog {
    /// Records a refusal. If it should be logged, returns the number of equal ones suppressed before.
    pub(super) fn note(&mut self, key: Key, now: Instant) -> Option<u64> {
        let known = self.0.contains_key(&Some(key)) || self.0.len() < MAX_REFUSAL_KEYS;
        let entry = self.0.entry(known.then_some(key));
        let mut first = false;
        let entry = entry.or_insert_with(|| {
            first = true;
            LogEntry {
                at: now,
                suppressed: 0,
            }
        });
        if first {
            return Some(0);
        }
        if now.saturating_duration_since(entry.at) < REFUSAL_LOG_INTERVAL {
            entry.suppressed = entry.suppressed.saturating_add(1);
            return None;
        }
        entry.at = now;
        Some(std::mem::take(&mut entry.suppressed))
    }

    /// Removes old entries. Returns the number of suppressed refusals that were not reported yet, by address.
    pub(super) fn sweep(&mut self, now: Instant) -> Vec<(Option<IpAddr>, u64)> {
        let mut unreported = Vec::new();
        self.0.retain(|key, entry| {
            let past = now.saturating_duration_since(entry.at) >= REFUSAL_LOG_INTERVAL;
            if past && entry.suppressed > 0 {
                unreported.push((key.map(|(ip, ..)| ip), entry.suppressed));
            }
            !past
        });
        unreported
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn key(ip: u32, code: u64) -> Key {
        (Ipv4Addr::from_bits(ip).into(), "test", code)
    }

    #[test]
    fn a_refusal_is_logged_once_per_interval_with_the_number_of_suppressed_ones() {
        let mut log = RefusalLog::default();
        let start = Instant::now();
        assert_eq!(log.note(key(1, 4), start), Some(0));
        for _ in 0..1_000 {
            assert_eq!(log.note(key(1, 4), start), None);
        }
        // Another cause or address is logged separately.
        assert_eq!(log.note(key(1, 5), start), Some(0));
        assert_eq!(log.note(key(2, 4), start), Some(0));
        assert_eq!(log.note(key(1, 4), start + REFUSAL_LOG_INTERVAL), Some(1_000));
        assert_eq!(log.note(key(1, 4), start + REFUSAL_LOG_INTERVAL), None);
    }

    #[test]
    fn suppressed_refusals_are_reported_even_if_no_further_one_follows() {
        let mut log = RefusalLog::default();
        let start = Instant::now();
        log.note(key(1, 4), start);
        log.note(key(1, 4), start);
        log.note(key(2, 4), start);
        assert_eq!(log.sweep(start), []);
        let later = start + REFUSAL_LOG_INTERVAL;
        assert_eq!(log.sweep(later), [(Some(Ipv4Addr::from_bits(1).into()), 1)]);
        assert_eq!(log.sweep(later), []);
        assert_eq!(log.note(key(1, 4), later), Some(0));
    }

    #[test]
    fn addresses_beyond_the_limit_share_one_log_line() {
        let mut log = RefusalLog::default();
        let start = Instant::now();
        let logged = (0..10_000).filter(|ip| log.note(key(*ip, 4), start).is_some());
        assert_eq!(logged.count(), MAX_REFUSAL_KEYS + 1);
        assert!(log.0.len() <= MAX_REFUSAL_KEYS + 1);
        let kept_quiet: u64 = log
            .sweep(start + REFUSAL_LOG_INTERVAL)
            .iter()
            .map(|(_, n)| n)
            .sum();
        assert_eq!(kept_quiet, 10_000 - MAX_REFUSAL_KEYS as u64 - 1);
    }
}
