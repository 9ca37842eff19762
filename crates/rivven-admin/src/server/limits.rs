//! Limits of the connections of a server.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use metrics::counter;
use rivven_cluster::transport::{FairLimit, FairPermit, FairShare};
use tokio::time::Instant;

use super::open_files::FileBudget;
use crate::metrics::names::{HTTP_REFUSED, METRICS};

/// Maximum number of concurrent connections without a credential. One source, an IPv4 address or a /64 network of IPv6,
/// has at most three quarters of them.
///
/// While all are open, a new connection takes the place of the oldest idle one of the source with the most.
pub const MAX_CONNECTIONS: usize = 256;

/// Time in which the first byte of a client arrives that has something to ask: it follows the last packet of the TCP
/// handshake. Longer protection would help those who open connections and stay silent.
const FIRST_BYTE: Duration = Duration::from_millis(100);

const STRANGERS: FairShare = FairShare {
    permits: MAX_CONNECTIONS,
    per_source: MAX_CONNECTIONS / 4 * 3,
    protected: FIRST_BYTE,
};

/// Connections that wait for one of [`STRANGERS`], accepted so that others can pass them.
const WAITING: FairShare = FairShare {
    permits: 128,
    per_source: 96,
    protected: FIRST_BYTE,
};

/// Interval between log messages about refused connections.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Limits of one server. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct Limits {
    pub(super) strangers: FairLimit,
    /// Connections of callers with a certificate or a token, by holder. Strangers cannot take their place.
    pub(super) holders: FairLimit<String>,
    /// Connections that serve a watch, by caller.
    pub(super) watchers: FairLimit<String>,
    waiting: FairLimit,
    log: Arc<Mutex<Refusals>>,
}

/// Refusals since the last log message.
#[derive(Debug, Default)]
struct Refusals {
    logged: Option<Instant>,
    suppressed: u64,
}

/// Permit of a new connection.
#[derive(Debug)]
pub(super) enum Entry {
    /// The connection is served.
    Served(FairPermit),
    /// The connection waits for [`Limits::strangers`].
    Waiting(FairPermit),
}

impl Limits {
    pub(super) fn new() -> Self {
        if let Some(metric) = METRICS.iter().find(|metric| metric.name == HTTP_REFUSED) {
            metric.describe();
        }
        let budget = FileBudget::of_process();
        let share = |permits, per_source| FairShare {
            permits,
            per_source,
            protected: FIRST_BYTE,
        };
        Self {
            strangers: FairLimit::new(STRANGERS),
            holders: FairLimit::new(share(budget.holders, budget.holders / 4 * 3)),
            watchers: FairLimit::new(share(budget.watch_connections(), usize::MAX)),
            waiting: FairLimit::new(WAITING),
            log: Arc::default(),
        }
    }

    /// Permit for a new connection from `remote`; `None` if even the places to wait are held.
    pub(super) fn enter(&self, remote: SocketAddr) -> Option<Entry> {
        let source = remote.ip().into();
        if let Some(permit) = self.strangers.try_acquire(source) {
            return Some(Entry::Served(permit));
        }
        let waiting = self.waiting.try_acquire(source);
        if waiting.is_none() {
            self.refused_at_limit(remote);
        }
        waiting.map(Entry::Waiting)
    }

    /// Counts and logs a connection that got no permit.
    pub(super) fn refused_at_limit(&self, remote: SocketAddr) {
        let cause = format!(
            "this address serves {MAX_CONNECTIONS} connections without a credential, {} from one source, and lets {} \
             wait; send a token or certificate, or open fewer connections at once",
            STRANGERS.per_source, WAITING.permits
        );
        self.refused(remote, "too-many-connections", &cause);
    }

    /// Counts a connection that this node closes, and logs it unless another one was logged recently. `reason` is one
    /// of a fixed set of words.
    pub(super) fn refused(&self, remote: SocketAddr, reason: &'static str, cause: &str) {
        counter!(HTTP_REFUSED, "reason" => reason).increment(1);
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        if log.logged.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            log.suppressed += 1;
            return;
        }
        let suppressed = std::mem::take(&mut log.suppressed);
        log.logged = Some(Instant::now());
        drop(log);
        tracing::warn!(%remote, reason, cause, suppressed, "closed an HTTP connection");
    }
}
