//! [`SourcePace`]: lets the handshakes of one source begin as fast as they complete.
//!
//! Many clients on one host share its processors. If all of its share began at once, each handshake would take so long
//! that it counts as silent, and is replaced. A source that completes none is not paced, so silent strangers hold back
//! clients at their address for no more than [`PACED_FOR`].

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_transport_rpc::{Source, internal::lock};
use tokio::time::Instant;

/// Number of concurrent handshakes of a paced source.
const PACED_HANDSHAKES: usize = 32;

/// Time for which a completed handshake makes its source a paced one.
const PACED_FOR: Duration = Duration::from_secs(2);

/// Sources with a handshake that runs, or has just completed.
#[derive(Default)]
pub(super) struct SourcePace(BTreeMap<Source, Arc<Progress>>);

/// Time of the last completed handshake of a source. Each running handshake holds one handle.
#[derive(Default)]
pub(super) struct Progress(Mutex<Option<Instant>>);

impl SourcePace {
    /// Counts a handshake until the result is dropped.
    pub(super) fn begin(&mut self, source: Source, now: Instant) -> Arc<Progress> {
        self.0
            .retain(|_, progress| running(progress) > 0 || progress.is_recent(now));
        Arc::clone(self.0.entry(source).or_default())
    }

    /// Whether a further handshake of `source` must wait for a running one.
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
