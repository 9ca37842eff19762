//! Limits of the calls from this node to one peer in one class, on every network.

use std::sync::atomic::{AtomicUsize, Ordering};

use rivven_types::NodeId;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout_at},
};

use crate::{
    CallError,
    call::failures,
    limits::{FIRST_PROGRAM_METHOD, MAX_IN_FLIGHT, MAX_WAITING, RESERVED_IN_FLIGHT},
};

/// Permits of one call, for the call itself and for the bytes of its request.
pub(crate) type CallPermits<'a> = [SemaphorePermit<'a>; 2];

/// Permits for calls to one peer in one class.
#[derive(Debug)]
pub struct CallLimits {
    node: NodeId,
    calls: Semaphore,
    reserved: Semaphore,
    bytes: Semaphore,
    waiting: AtomicUsize,
}

impl CallLimits {
    /// Calls that a caller may have in flight to one peer in one class, including the reserved ones.
    pub const MAX_CALLS: usize = MAX_IN_FLIGHT + RESERVED_IN_FLIGHT;

    /// Bytes of requests in flight to one peer in one class; further ones wait.
    pub const MAX_BYTES: usize = 32 << 20;

    /// Creates the limits for calls to `node`.
    pub const fn new(node: NodeId) -> Self {
        Self {
            node,
            calls: Semaphore::const_new(MAX_IN_FLIGHT),
            reserved: Semaphore::const_new(RESERVED_IN_FLIGHT),
            bytes: Semaphore::const_new(Self::MAX_BYTES),
            waiting: AtomicUsize::new(0),
        }
    }

    /// Waits for the permits of a call of `method` with `len` bytes, which holds them until it ends. `None` once
    /// closed.
    ///
    /// # Errors
    /// Too many calls wait, the deadline has passed, or the transport has shut down.
    pub async fn acquire(
        &self,
        (method, len): (u16, usize),
        deadline: Instant,
    ) -> Result<Option<CallPermits<'_>>, CallError> {
        let overloaded = || CallError::Overloaded { node: self.node };
        let len = u32::try_from(len).map_err(|_| overloaded())?;
        let reserved = || {
            self.reserved
                .try_acquire()
                .ok()
                .filter(|_| method < FIRST_PROGRAM_METHOD)
        };
        let call = self.calls.try_acquire().ok().or_else(reserved);
        let bytes = call.as_ref().and_then(|_| self.bytes.try_acquire_many(len).ok());
        if let Some(bytes) = bytes
            && let Some(call) = call
        {
            let permits = [call, bytes];
            let in_time = Instant::now() < deadline;
            return in_time
                .then_some(Some(permits))
                .ok_or_else(failures::unsent_in_time);
        }
        let _waiting = Waiting::enter(&self.waiting).ok_or_else(overloaded)?;
        let permits = async {
            let call = match call {
                Some(call) => call,
                None => self.calls.acquire().await.ok()?,
            };
            let bytes = self.bytes.acquire_many(len).await.ok()?;
            Some([call, bytes])
        };
        let permits = timeout_at(deadline, permits).await.map_err(|_| overloaded())?;
        // The permits may have become free when the deadline had passed.
        (Instant::now() < deadline)
            .then_some(permits)
            .ok_or_else(overloaded)
    }

    /// Ends all waiting, and gives no further permits.
    pub fn close(&self) {
        self.calls.close();
        self.reserved.close();
        self.bytes.close();
    }
}

/// Counts a waiting call until it is dropped.
#[derive(Debug)]
pub struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    /// Returns `None` if [`MAX_WAITING`] calls wait already.
    pub fn enter(waiting: &'a AtomicUsize) -> Option<Self> {
        let counted = Self(waiting);
        (waiting.fetch_add(1, Ordering::SeqCst) < MAX_WAITING).then_some(counted)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
