//! [`Guards`]: lets a node or client that shuts down wait for the releases of dropped guards.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::FutureExt as _;
use rivven_types::internal::lock;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{call_numbers::CallNumbers, once::writers::Writers};

/// Time limit for the releases.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of held locks that a shutdown names.
const MAX_NAMES: usize = 16;

/// Places in the queues of locks and elections, of one node or client. Clones share them.
///
/// Each place holds a receiver of the channel, which tells that the shutdown has begun.
#[derive(Clone, Debug, Default)]
pub struct Guards {
    pub(super) shared: Arc<Shared>,
}

/// State behind one pointer, because programs clone a [`Kv`](super::Kv) for each request.
#[derive(Debug)]
pub(super) struct Shared {
    stops: watch::Sender<bool>,
    /// Names of the locks and elections that were held when the shutdown began.
    held: Arc<Mutex<BTreeSet<String>>>,
    /// Origin of the times at which the places, and other leases, are renewed together.
    pub(super) created: Instant,
    /// Sessions of the writes that apply once.
    pub(super) writers: Writers,
    pub(super) call_numbers: CallNumbers,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            stops: watch::Sender::default(),
            held: Arc::default(),
            created: Instant::now(),
            writers: Writers::default(),
            call_numbers: CallNumbers::default(),
        }
    }
}

impl Guards {
    /// Waits until the places whose guards were dropped, and those of waiting contenders, are released. Returns `false` if that takes too long.
    ///
    /// A guard that the program still holds keeps its lock until the time to live ends: the protected work may be
    /// running.
    ///
    /// Also closes the sessions of the process.
    pub async fn release_dropped(&self) -> bool {
        self.shared.stops.send_replace(true);
        let is_released = timeout(RELEASE_TIMEOUT, self.shared.stops.closed()).await.is_ok();
        self.shared.writers.close().boxed().await;
        is_released
    }

    /// Names of some locks and elections that [`Self::release_dropped`] has left to their holders.
    #[must_use]
    pub fn still_held(&self) -> Vec<String> {
        lock(&self.shared.held).iter().cloned().collect()
    }

    pub(super) fn is_shutting_down(&self) -> bool {
        *self.shared.stops.borrow()
    }

    pub(super) fn register(&self) -> Awaited {
        Awaited {
            stops: Some(self.shared.stops.subscribe()),
            held: Arc::clone(&self.shared.held),
        }
    }
}

/// Makes a shutdown wait until it is dropped.
#[derive(Debug)]
pub(super) struct Awaited {
    stops: Option<watch::Receiver<bool>>,
    held: Arc<Mutex<BTreeSet<String>>>,
}

impl Awaited {
    /// Waits until the guard is `given_up`. If a shutdown begins before that, `is_held` decides. A place that is not held
    /// ends at once, with `None`. A held one goes on, and the shutdown does not wait for it.
    pub(super) async fn unless_held<T>(
        &mut self,
        given_up: impl Future<Output = T>,
        name: &str,
        is_held: impl FnOnce() -> bool,
    ) -> Option<T> {
        let mut given_up = std::pin::pin!(given_up);
        if let Some(stops) = &mut self.stops {
            tokio::select! {
                biased;
                _ = stops.wait_for(|stops| *stops).map(drop) => {}
                result = &mut given_up => return Some(result),
            }
        }
        if let Some(result) = given_up.as_mut().now_or_never() {
            return Some(result);
        }
        if !is_held() {
            return None;
        }
        self.note_held(name);
        self.stops = None;
        Some(given_up.await)
    }

    fn note_held(&self, name: &str) {
        let mut held = lock(&self.held);
        if held.len() < MAX_NAMES {
            held.insert(name.to_owned());
        }
    }
}
