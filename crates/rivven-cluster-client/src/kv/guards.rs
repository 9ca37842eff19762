//! [`Guards`]: lets a node or client that shuts down wait for the releases of dropped guards.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// Time limit for the releases.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Places in the queues of locks and elections, of one node or client. Clones share them.
///
/// Each place holds a receiver of the channel, which tells that the shutdown has begun.
#[derive(Clone, Debug)]
pub struct Guards {
    stops: watch::Sender<bool>,
    /// Origin of the times at which the places, and other leases, are renewed together.
    pub(super) created: Instant,
}

impl Default for Guards {
    fn default() -> Self {
        Self {
            stops: watch::Sender::default(),
            created: Instant::now(),
        }
    }
}

impl Guards {
    /// Waits until the places whose guards were dropped are released. Returns `false` if that takes too long.
    ///
    /// A guard that the program still holds keeps its lock until the time to live ends: the protected work may be
    /// running.
    pub async fn release_dropped(&self) -> bool {
        self.stops.send_replace(true);
        timeout(RELEASE_TIMEOUT, self.stops.closed()).await.is_ok()
    }

    pub(super) fn register(&self) -> Awaited {
        Awaited(Some(self.stops.subscribe()))
    }
}

/// Makes a shutdown wait until it is dropped.
#[derive(Debug)]
pub(super) struct Awaited(Option<watch::Receiver<bool>>);

impl Awaited {
    /// Waits until the guard is `given_up`. A shutdown that begins before that does not wait for this place.
    pub(super) async fn unless_held<T>(&mut self, given_up: impl Future<Output = T>) -> T {
        let mut given_up = std::pin::pin!(given_up);
        if let Some(stops) = &mut self.0 {
            tokio::select! {
                biased;
                _ = stops.wait_for(|stops| *stops).map(drop) => {}
                result = &mut given_up => return result,
            }
        }
        if let Some(result) = given_up.as_mut().now_or_never() {
            return result;
        }
        self.0 = None;
        given_up.await
    }
}
