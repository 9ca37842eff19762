//! [`SourcePace`]: limits the concurrent handshakes of one source address. At the limit, a new handshake begins only
//! when an earlier one ends.
//!
//! The limit helps a host that runs many clients. If those clients all ran their handshakes at once, they would compete
//! for the host's CPU, and every handshake would be slow. The node would then abort the handshakes as stalled, to make
//! room for newer ones.
//!
//! The limit applies only if the address has completed a handshake within the last [`PACED_FOR`]. This protects real
//! clients that share their address with an attacker. If the attacker fills the limit with handshakes that never
//! complete, the real clients are delayed for at most `PACED_FOR`.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_transport_rpc::Source;
use rivven_types::internal::lock;
use tokio::time::Instant;

/// Maximum number of concurrent handshakes of a source address that has recently completed a handshake.
const PACED_HANDSHAKES: usize = 32;

/// After a source address has completed a handshake, the limit `PACED_HANDSHAKES` applies to it for this long.
const PACED_FOR: Duration = Duration::from_secs(2);

/// Source addresses that have a running handshake, or have recently completed a handshake.
#[derive(Default)]
pub(super) struct SourcePace(BTreeMap<Source, Arc<Progress>>);

/// Time at which a source address last completed a handshake. Each running handshake holds an `Arc` of this value, so
/// the reference count gives the number of running handshakes.
#[derive(Default)]
pub(super) struct Progress(Mutex<Option<Instant>>);

impl SourcePace {
    /// Counts a handshake of `source` as running, until the returned handle is dropped.
    pub(super) fn begin(&mut self, source: Source, now: Instant) -> Arc<Progress> {
        self.0
            .retain(|_, progress| running(progress) > 0 || progress.is_recent(now));
        Arc::clone(self.0.entry(source).or_default())
    }

    /// Whether a new handshake from `source` must wait, because the source has reached its limit of running handshakes.
    pub(super) fn holds_back(&self, source: Source, now: Instant) -> bool {
        let progress = self.0.get(&source);
        progress.is_some_and(|progress| running(progress) >= PACED_HANDSHAKES && progress.is_recent(now))
    }
}

impl Progress {
    pub(super) fn complete(&self, now: Instant) {
        *lock(&self.0) = Some(now);
    }

    fn is_recent(&self, now: Instant) -> bool {
        lock(&self.0).is_some_and(|completed| now < completed + PACED_FOR)
    }
}

fn running(progress: &Arc<Progress>) -> usize {
    Arc::strong_count(progress) - 1
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn only_a_source_that_completes_handshakes_is_held_back() {
        let [host, other] = [1, 2].map(|last| Source::from(IpAddr::from([10, 0, 0, last])));
        let now = Instant::now();
        let mut pace = SourcePace::default();
        let mut begun: Vec<_> = (0..PACED_HANDSHAKES).map(|_| pace.begin(host, now)).collect();
        assert!(!pace.holds_back(host, now));
        pace.begin(host, now).complete(now);
        assert!(pace.holds_back(host, now));
        assert!(!pace.holds_back(other, now));
        assert!(!pace.holds_back(host, now + PACED_FOR));
        begun.pop();
        assert!(!pace.holds_back(host, now));
        drop(begun);
        drop(pace.begin(other, now + PACED_FOR));
        assert_eq!(pace.0.len(), 1);
    }
}
