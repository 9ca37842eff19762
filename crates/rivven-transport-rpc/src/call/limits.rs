//! Limits of the calls from this node to one peer in one class, on every network.
//!
//! The `ledger` decides which calls may be in flight. This module queues the others. A call whose lane has calls in flight
//! waits for one of those, in the queue of that lane. Any other call waits in the queue of its method. So the end of a call
//! checks one queue of a lane and the few queues of methods, however many keys wait.

mod ledger;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use rivven_types::{NodeId, internal::lock};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use self::ledger::{Lane, Ledger, MethodLane, Sizes};
use crate::{
    CallError,
    call::failures,
    limits::MAX_WAITING,
    method::{MethodSpec, header::runs_program},
};

pub use self::ledger::Load;

/// Number of waiting calls to one peer, over all lanes, beyond which an outermost call of a program is refused.
const MAX_WAITING_OUTERMOST: usize = 16_384;

/// The same for a call that a handler makes.
const MAX_WAITING_INNER: usize = 131_072;

/// Origin of a call, which decides how many calls may wait with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOrigin {
    /// A method of this project.
    Core,
    /// A program, outside a handler.
    Outermost,
    /// A handler of a program.
    Inner,
}

impl CallOrigin {
    /// Origin of the call `spec`.
    #[must_use]
    pub const fn of(spec: &MethodSpec) -> Self {
        match (runs_program(spec.id), spec.depth) {
            (false, _) => Self::Core,
            (true, 0) => Self::Outermost,
            (true, _) => Self::Inner,
        }
    }
}

/// Permits for calls to one peer in one class.
#[derive(Debug)]
pub struct CallLimits {
    node: NodeId,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    ledger: Ledger,
    /// Waiting calls, by their serial numbers.
    waiters: BTreeMap<u64, Waiter>,
    /// Queue and serial number of each waiting call.
    queues: BTreeSet<(Queue, u64)>,
    /// Number of waiting calls of each lane that has any.
    waiting: BTreeMap<Lane, usize>,
    last_number: u64,
    is_closed: bool,
}

/// The queues of methods sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    Method(MethodLane),
    Lane(Lane),
}

#[derive(Debug)]
struct Waiter {
    lane: Lane,
    len: usize,
    queue: Queue,
    /// `None` once the limits are closed.
    granted: Option<oneshot::Sender<()>>,
}

/// Permit of one call, released when dropped.
#[derive(Debug)]
pub struct CallPermit<'a> {
    state: &'a Mutex<State>,
    lane: Lane,
    len: usize,
    /// Serial number, if the call had to wait. Its entry is removed when the permit is granted.
    waiter: Option<u64>,
}

impl CallLimits {
    /// Creates the limits for calls to `node`.
    #[must_use]
    pub const fn new(node: NodeId) -> Self {
        Self::with_sizes(node, &Sizes::CURRENT)
    }

    /// Creates the limits for calls to a `node` of release 0.1.5, which serves fewer calls at a time.
    #[must_use]
    pub const fn of_version_2(node: NodeId) -> Self {
        Self::with_sizes(node, &Sizes::OF_VERSION_2)
    }

    const fn with_sizes(node: NodeId, sizes: &'static Sizes) -> Self {
        let state = Mutex::new(State {
            ledger: Ledger::new(sizes),
            waiters: BTreeMap::new(),
            queues: BTreeSet::new(),
            waiting: BTreeMap::new(),
            last_number: 0,
            is_closed: false,
        });
        Self { node, state }
    }

    /// Waits for the permit of the call `spec` with `len` bytes, which holds it until it ends. `None` once closed. `served`
    /// is the load of the program's handlers that run on this node, which only the call of a program needs. Cancel safe.
    ///
    /// # Errors
    /// Too many calls wait, or the deadline has passed.
    pub async fn acquire(
        &self,
        spec: &MethodSpec,
        len: usize,
        served: Load,
        deadline: Instant,
    ) -> Result<Option<CallPermit<'_>>, CallError> {
        let overloaded = || CallError::Overloaded { node: self.node };
        let (permit, turn) = {
            let mut state = lock(&self.state);
            if state.is_closed {
                return Ok(None);
            }
            if runs_program(spec.id) {
                state.ledger.set_credit(served);
            }
            let lane = state.ledger.lane_of(spec);
            let (waiter, turn) = state.arrive(lane, len, CallOrigin::of(spec));
            let permit = CallPermit {
                state: &self.state,
                lane,
                len,
                waiter,
            };
            (permit, turn)
        };
        let granted = match turn {
            Turn::Now if Instant::now() < deadline => return Ok(Some(permit)),
            Turn::Now => return Err(failures::unsent_in_time()),
            Turn::Never => return Err(overloaded()),
            Turn::Later(granted) => granted,
        };
        // Boxed, so that the future of every call stays small.
        match Box::pin(timeout_at(deadline, granted)).await {
            // The permit may have become free when the deadline had passed.
            Ok(granted) if Instant::now() < deadline => Ok(granted.ok().map(|()| permit)),
            Ok(_) | Err(_) => Err(overloaded()),
        }
    }

    /// Ends all waiting, and gives no further permits.
    pub fn close(&self) {
        let mut state = lock(&self.state);
        state.is_closed = true;
        for waiter in state.waiters.values_mut() {
            waiter.granted = None;
        }
    }
}

/// Time at which a call gets its permit.
enum Turn {
    Now,
    Later(oneshot::Receiver<()>),
    /// Too many calls wait.
    Never,
}

impl State {
    /// Grants the permit of a new call, or queues the call. Returns its serial number if it was queued.
    fn arrive(&mut self, lane: Lane, len: usize, origin: CallOrigin) -> (Option<u64>, Turn) {
        let is_first = self.queues.is_empty() || self.first_of(self.queue_of(lane)).is_none();
        if is_first && self.ledger.try_enter(lane, len) {
            return (None, Turn::Now);
        }
        self.last_number += 1;
        let number = self.last_number;
        let queue = self.queue_of(lane);
        let (granted, is_granted) = oneshot::channel();
        let waiter = Waiter {
            lane,
            len,
            queue,
            granted: Some(granted),
        };
        self.waiters.insert(number, waiter);
        self.queues.insert((queue, number));
        *self.waiting.entry(lane).or_default() += 1;
        // The credit may have grown since the queue was checked.
        self.grant_from(queue);
        let is_refused = self.waiters.contains_key(&number) && self.is_crowded(lane, origin);
        let turn = if is_refused {
            Turn::Never
        } else {
            Turn::Later(is_granted)
        };
        (Some(number), turn)
    }

    /// Grants the permits that the end of a call of `lane` has made available.
    fn grant_after(&mut self, lane: Lane) {
        if self.is_closed || self.queues.is_empty() {
            return;
        }
        let mut after = Bound::Unbounded;
        while let Some(&(queue @ Queue::Method(_), _)) = self.queues.range((after, Bound::Unbounded)).next() {
            self.grant_from(queue);
            after = Bound::Excluded((queue, u64::MAX));
        }
        self.grant_from(Queue::Lane(lane));
    }

    /// Grants permits to the calls of `queue` in their order of arrival, and moves those that now belong to another queue.
    fn grant_from(&mut self, queue: Queue) {
        while let Some(number) = self.first_of(queue)
            && let Some(&Waiter { lane, len, .. }) = self.waiters.get(&number)
        {
            if self.ledger.try_enter(lane, len) {
                if let Some(granted) = self.remove(number).and_then(|waiter| waiter.granted) {
                    // If the call has just been cancelled, its `CallPermit` releases the permit.
                    let _ = granted.send(());
                }
                continue;
            }
            let proper = self.queue_of(lane);
            if proper == queue {
                return;
            }
            self.queues.remove(&(queue, number));
            self.queues.insert((proper, number));
            if let Some(waiter) = self.waiters.get_mut(&number) {
                waiter.queue = proper;
            }
        }
    }

    fn remove(&mut self, number: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&number)?;
        self.queues.remove(&(waiter.queue, number));
        match self.waiting.get_mut(&waiter.lane) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => {
                self.waiting.remove(&waiter.lane);
            }
        }
        Some(waiter)
    }

    fn queue_of(&self, lane: Lane) -> Queue {
        match self.ledger.is_busy(lane) {
            true => Queue::Lane(lane),
            false => Queue::Method(lane.method),
        }
    }

    fn first_of(&self, queue: Queue) -> Option<u64> {
        let first = self.queues.range((queue, 0)..=(queue, u64::MAX)).next();
        first.map(|(_, number)| *number)
    }

    /// Whether more calls wait than a call of `lane` may find, itself included.
    fn is_crowded(&self, lane: Lane, origin: CallOrigin) -> bool {
        let of_lane = self.waiting.get(&lane).copied().unwrap_or(0);
        match origin {
            CallOrigin::Core => of_lane > MAX_WAITING,
            CallOrigin::Outermost => {
                of_lane > MAX_WAITING + self.ledger.credit().calls
                    || self.waiters.len() > MAX_WAITING_OUTERMOST
            }
            CallOrigin::Inner => self.waiters.len() > MAX_WAITING_INNER,
        }
    }
}

impl Drop for CallPermit<'_> {
    fn drop(&mut self) {
        let mut state = lock(self.state);
        if self.waiter.and_then(|number| state.remove(number)).is_none() {
            state.ledger.leave(self.lane, self.len);
        }
        state.grant_after(self.lane);
    }
}

/// Numbers of the calls that wait for a connection to one peer. Each origin has its own limit.
#[derive(Debug, Default)]
pub struct WaitingCalls {
    core: AtomicUsize,
    outermost: AtomicUsize,
    inner: AtomicUsize,
}

impl WaitingCalls {
    /// Counts a call until the result is dropped. Returns `None` if too many calls of `origin` wait already.
    pub fn enter(&self, origin: CallOrigin) -> Option<Waiting<'_>> {
        let (count, limit) = match origin {
            CallOrigin::Core => (&self.core, MAX_WAITING),
            CallOrigin::Outermost => (&self.outermost, MAX_WAITING),
            CallOrigin::Inner => (&self.inner, MAX_WAITING_INNER),
        };
        let counted = Waiting(count);
        (count.fetch_add(1, Ordering::SeqCst) < limit).then_some(counted)
    }

    /// Whether no call waits.
    pub fn is_empty(&self) -> bool {
        let counts = [&self.core, &self.outermost, &self.inner];
        counts.iter().all(|count| count.load(Ordering::SeqCst) == 0)
    }
}

/// Counts a waiting call until it is dropped.
#[derive(Debug)]
pub struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
