//! [`Refusals`]: limit of the refused actions that are written per sender. Pure.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use tokio::time::Instant;

use super::entry::{AuditOutcome, Recorded};

/// Period in which refusals are counted.
const PERIOD: Duration = Duration::from_secs(60);

/// Number of refusals that are written per sender and period. The others are counted in the last one of the period.
const WRITTEN: u32 = 10;

/// Maximum number of senders that are told apart. Further ones share a limit.
const MAX_SENDERS: usize = 1_024;

/// Refusals of the current period, by sender.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    senders: BTreeMap<String, Sender>,
}

#[derive(Debug)]
struct Sender {
    ends: Instant,
    written: u32,
    /// Latest refusal that was not written.
    held: Option<Recorded>,
}

impl Refusals {
    /// Returns the entry if it is to be written now. Successful actions always are.
    pub(super) fn admit(&mut self, now: Instant, mut recorded: Recorded) -> Option<Recorded> {
        if !matches!(
            recorded.entry.outcome,
            AuditOutcome::Denied(_) | AuditOutcome::Failed(_)
        ) {
            return Some(recorded);
        }
        let name = sender(&recorded);
        let name = if self.senders.contains_key(&name) || self.senders.len() < MAX_SENDERS {
            name
        } else {
            String::new()
        };
        let sender = self.senders.entry(name).or_insert(Sender {
            ends: now + PERIOD,
            written: 0,
            held: None,
        });
        if sender.written < WRITTEN {
            sender.written += 1;
            return Some(recorded);
        }
        recorded.omitted = sender.held.take().map_or(0, |held| held.omitted + 1);
        sender.held = Some(recorded);
        None
    }

    /// Ends the periods that are over. Returns the last refusal of each, with the number of those left out before it.
    pub(super) fn end(&mut self, now: Instant) -> Vec<Recorded> {
        let mut last = Vec::new();
        self.senders.retain(|_, sender| {
            if now < sender.ends {
                return true;
            }
            last.extend(sender.held.take());
            false
        });
        last
    }

    /// Returns what is held back, when the log ends.
    pub(super) fn finish(&mut self) -> Vec<Recorded> {
        let senders = std::mem::take(&mut self.senders);
        senders.into_values().filter_map(|sender| sender.held).collect()
    }

    /// End of the next period.
    pub(super) fn next_end(&self) -> Option<Instant> {
        self.senders.values().map(|sender| sender.ends).min()
    }
}

/// Sender that refusals are counted for: the holder of a certificate or token, or else an address. A host has 2^64
/// addresses of IPv6, so these count by their network.
fn sender(recorded: &Recorded) -> String {
    let entry = &recorded.entry;
    if let Some(who) = &entry.who {
        return who.clone();
    }
    let from = entry.from.as_deref().unwrap_or_default();
    let ip = from
        .parse::<std::net::SocketAddr>()
        .map(|address| address.ip().to_canonical());
    match ip {
        Ok(IpAddr::V6(ip)) => {
            let [a, b, c, d, ..] = ip.segments();
            format!("{a:x}:{b:x}:{c:x}:{d:x}::")
        }
        Ok(ip) => ip.to_string(),
        Err(_) => from.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::entry::AuditEntry, *};

    fn refused(from: &str) -> Recorded {
        let mut entry = AuditEntry::new("key.put", "a", AuditOutcome::Denied("wrong-token".into()));
        entry.from = Some(from.into());
        Recorded {
            at_ms: 0,
            node: 1,
            entry,
            omitted: 0,
        }
    }

    #[test]
    fn a_sender_that_is_refused_often_gets_some_lines_and_a_count() {
        let mut refusals = Refusals::default();
        let now = Instant::now();
        let mut written = 0;
        for port in 0..1_000 {
            let admitted = refusals.admit(now, refused(&format!("10.0.0.7:{}", 1_000 + port)));
            written += u64::from(admitted.is_some());
        }
        assert_eq!(written, u64::from(WRITTEN));
        assert!(refusals.admit(now, refused("10.0.0.8:1")).is_some());
        let mut done = refused("10.0.0.7:1");
        done.entry.outcome = AuditOutcome::Done;
        assert!(refusals.admit(now, done).is_some());
        assert_eq!(refusals.next_end(), Some(now + PERIOD));
        assert!(refusals.end(now).is_empty());
        let last = refusals.end(now + PERIOD);
        assert_eq!(last.len(), 1);
        assert_eq!(written + last[0].omitted + 1, 1_000);
        assert!(refusals.admit(now + PERIOD, refused("10.0.0.7:1")).is_some());
    }

    #[test]
    fn addresses_without_number_cost_no_memory_without_limit() {
        let mut refusals = Refusals::default();
        let now = Instant::now();
        for a in 0..=u16::MAX {
            refusals.admit(now, refused(&format!("[2001:db8:{a:x}::1]:1")));
            refusals.admit(now, refused(&format!("[2001:db8::{a:x}]:1")));
        }
        assert_eq!(refusals.senders.len(), MAX_SENDERS + 1);
        assert_eq!(refusals.finish().len(), 2);
    }
}
