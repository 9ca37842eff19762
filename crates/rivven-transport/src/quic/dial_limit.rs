//! Limits how many QUIC clients of one process dial at the same time, after they have lost a node with many clients.
//!
//! A handshake costs the client about as much as the node. If thousands of clients in one process dialled at once, the
//! process would read the nodes' answers seconds late. The nodes would then give up handshakes that they had already
//! paid for, and the clients would begin them again. So the clients wait for a permit, in order of arrival. A client
//! that waits sends no packets.

use std::{pin::pin, time::Duration};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::{route::Route, shared::Shared};

/// Maximum number of permits in use.
pub(super) const MAX_DIALS: usize = 32;

/// After this time a dial continues without its permit. A node that is dead or busy therefore cannot stop the dials to
/// other nodes.
pub(super) const MAX_HOLD: Duration = Duration::from_millis(500);

/// One limit for the whole process, because all its clients share the same processors.
static PERMITS: Semaphore = Semaphore::const_new(MAX_DIALS);

/// Permission to begin a dial.
pub(super) struct DialPermit {
    /// `None` if the limit does not apply to the endpoint.
    permit: Option<SemaphorePermit<'static>>,
    has_waited: bool,
}

impl DialPermit {
    /// Waits until the endpoint may dial on `route`.
    pub(super) async fn acquire(shared: &Shared, route: &Route) -> Self {
        // A handshake over TCP waits in the node's listen queue, where it costs neither side anything.
        let is_limited = shared.tcp_client.is_none() && !shared.handshake_delay().is_zero();
        let mut permit = is_limited.then(|| PERMITS.try_acquire().ok()).flatten();
        let has_waited = is_limited && permit.is_none();
        if has_waited {
            // Forget the last failure, so that callers keep waiting instead of taking the node for dead.
            route.begin_attempt(None);
            permit = PERMITS.acquire().await.ok();
        }
        Self { permit, has_waited }
    }

    pub(super) const fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Runs `dial`, and gives the permit back when it ends or after [`MAX_HOLD`].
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
