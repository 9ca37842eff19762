//! Limits how many QUIC clients of one process dial at the same time. The limit applies when the clients reconnect
//! after losing a node that had many clients.
//!
//! A handshake takes about as much CPU time on the client as on the node. If thousands of clients in one process
//! dialled at once, the process would read the nodes' answers seconds late. The nodes would abort the late handshakes,
//! and their work on them would be wasted. The clients would then have to start over.
//!
//! Each client therefore waits for a permit before it dials, and sends no packets while it waits. Permits are granted
//! in order of arrival. A client whose lease allows no longer wait dials without a permit.

use std::{pin::pin, time::Duration};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::{route::Route, shared::Shared};

/// Maximum number of dial permits that the clients of one process may hold at the same time.
pub(super) const MAX_DIALS: usize = 32;

/// Longest time for which a dial holds its permit. A slower dial releases the permit and keeps running. Dials to a dead
/// or busy node therefore cannot tie up all permits, and block the dials to other nodes.
pub(super) const MAX_HOLD: Duration = Duration::from_millis(500);

/// Permits for dialling. All clients of the process share this semaphore, because they also share the processors.
pub(super) static PERMITS: Semaphore = Semaphore::const_new(MAX_DIALS);

/// Permit to dial a node. It limits how many clients of this process dial at the same time.
pub(super) struct DialPermit {
    /// Slot in the process-wide limit on concurrent dials. `None` if this endpoint may dial without that limit.
    permit: Option<SemaphorePermit<'static>>,
    has_waited: bool,
}

impl DialPermit {
    /// Waits until the endpoint may dial on `route`.
    pub(super) async fn acquire(shared: &Shared, route: &Route) -> Self {
        // Only QUIC clients need a permit, and only after a node has announced a queueing delay because it has many
        // clients. TCP clients need none: their connections wait in the node's listen queue, at no cost to either side.
        let is_limited = !shared.uses_tcp() && !shared.handshake_delay().is_zero();
        let mut permit = is_limited.then(|| PERMITS.try_acquire().ok()).flatten();
        let has_waited = is_limited && permit.is_none();
        if has_waited {
            // Clear the error of the previous dial before waiting for a permit. Callers that need this connection would
            // otherwise see the old error during the wait, and conclude that the node is dead.
            route.begin_attempt(None);
            let longest_wait = shared.pause_limit.handshake_wait(Duration::MAX);
            let acquired = timeout(longest_wait, PERMITS.acquire()).await;
            permit = acquired.ok().and_then(Result::ok);
        }
        Self { permit, has_waited }
    }

    pub(super) const fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Runs `dial` to completion. Releases the permit when `dial` ends, or after [`MAX_HOLD`] if that comes first.
    pub(super) async fn run<T>(self, dial: impl Future<Output = T>) -> T {
        let mut dial = pin!(dial);
        if let Some(permit) = self.permit {
            if let Ok(result) = timeout(MAX_HOLD, &mut dial).await {
                return result;
            }
            drop(permit);
        }
        dial.await
    }
}
