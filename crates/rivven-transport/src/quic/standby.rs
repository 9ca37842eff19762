//! Replacement for the callers' runtime while it is blocked.
//!
//! quinn's tasks run on the callers' runtime, because a call then needs no thread change. But a caller may block its
//! threads, or end its runtime, and peers must not take the node for dead because of that. So a thread of the
//! transport's own checks at intervals whether drivers with pending work are polled and the socket is read. If not,
//! it polls them itself until the callers' runtime continues. A blocked runtime thus delays packets, acknowledgements
//! and pings by one or two [`BUSY_INTERVAL`]s, and on a quiet endpoint by one longer interval more.

use std::{
    io,
    net::UdpSocket,
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quinn::AsyncUdpSocket;
use rivven_transport_rpc::internal::Ticks;
use rivven_types::internal::lock;
use tokio::{
    runtime::Handle,
    sync::Notify,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::debug;

use super::socket::Socket;
use crate::driver::{Driver, StandbySignal};

/// Interval of the checks while there are many packets, or some wait.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);

/// Polls of the drivers in each millisecond from which an endpoint counts as busy.
const BUSY_POLLS: u128 = 2;

/// Polls the drivers of one endpoint on the transport's own runtime while the callers' runtime does not.
#[derive(Debug)]
pub(super) struct Standby {
    /// The transport's own runtime.
    own: Handle,
    socket: OnceLock<Weak<Socket>>,
    /// Driver of the endpoint, which reads the socket.
    endpoint: OnceLock<Arc<Driver>>,
    drivers: Mutex<Vec<Arc<Driver>>>,
    signal: Arc<StandbySignal>,
    /// True once the callers' runtime has ended.
    runtime_ended: AtomicBool,
    /// True once the transport's own runtime has ended.
    ended: AtomicBool,
    /// Notified when packets must not wait for the next check.
    urgent: Notify,
}

impl Standby {
    /// Creates a standby that uses the runtime `own`, on which [`watch`] must run.
    pub(super) fn new(own: Handle) -> Arc<Self> {
        Arc::new(Self {
            own,
            socket: OnceLock::new(),
            endpoint: OnceLock::new(),
            drivers: Mutex::default(),
            signal: Arc::default(),
            runtime_ended: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            urgent: Notify::new(),
        })
    }

    /// Checks the drivers without waiting for the interval of a quiet endpoint.
    pub(super) fn check_soon(&self) {
        self.urgent.notify_one();
    }

    /// Whether the callers' runtime has ended.
    pub(super) fn has_runtime_ended(&self) -> bool {
        self.runtime_ended.load(Ordering::Relaxed)
    }

    /// Wraps the endpoint's socket. Must be called on the callers' runtime, which reads it.
    pub(super) fn wrap(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = Arc::new(Socket::new(socket)?);
        // Cannot be set already, because an endpoint keeps its first socket.
        let _ = self.socket.set(Arc::downgrade(&socket));
        Ok(socket)
    }

    /// Adds a driver to the checks. The first one belongs to the endpoint.
    pub(super) fn register(&self, driver: &Arc<Driver>) {
        if self.ended.load(Ordering::Acquire) {
            return;
        }
        self.endpoint.get_or_init(|| Arc::clone(driver));
        lock(&self.drivers).push(Arc::clone(driver));
    }

    /// Signal that drivers use.
    pub(super) fn signal(&self) -> Arc<StandbySignal> {
        Arc::clone(&self.signal)
    }

    /// Must be called when the callers' runtime polls `driver`. If it is the endpoint's, that runtime is no longer
    /// blocked, and reads the socket again.
    pub(super) fn runtime_has_polled(&self, driver: &Arc<Driver>) {
        let active = self.signal.active.load(Ordering::Acquire);
        if active
            && !self.has_runtime_ended()
            && self.endpoint.get().is_some_and(|own| Arc::ptr_eq(own, driver))
        {
            if let Some(socket) = self.socket() {
                socket.give_back();
            }
            self.signal.active.store(false, Ordering::Release);
            // Another poll registers it as the reader of the socket.
            driver.wake_runner();
            debug!("packets are moved by the callers' runtime again");
        }
    }

    /// Replaces the callers' runtime for good, because it has ended. Returns `false` if the transport's own runtime
    /// has ended too.
    pub(super) fn replace_runtime(&self) -> bool {
        self.runtime_ended.store(true, Ordering::Release);
        self.activate();
        !self.ended.load(Ordering::Acquire)
    }

    pub(super) fn socket(&self) -> Option<Arc<Socket>> {
        self.socket.get()?.upgrade()
    }

    /// Takes over all drivers and the socket.
    fn activate(&self) {
        if self.signal.active.swap(true, Ordering::AcqRel) {
            return;
        }
        if let Some(Err(error)) = self.socket().map(|socket| socket.take_over(&self.own)) {
            debug!(%error, "the standby cannot read the socket");
        }
        for driver in lock(&self.drivers).iter() {
            driver.wake_runner();
        }
        self.signal.woken.notify_one();
    }

    /// Polls the drivers that the callers' runtime neglects. Returns whether the endpoint is busy.
    ///
    /// While this is active, it polls all woken drivers, and with `all` also the others: their timers wake only the
    /// callers' runtime.
    fn check(&self, last: &mut LastCheck, all: bool) -> bool {
        let active = self.signal.active.load(Ordering::Acquire);
        let mut due = Vec::new();
        let mut polls = 0_u64;
        let mut is_woken = false;
        {
            let mut drivers = lock(&self.drivers);
            drivers.retain(|driver| !driver.has_ended());
            for driver in drivers.iter() {
                polls = polls.wrapping_add(driver.polls());
                is_woken |= driver.is_woken();
                let stuck = driver.is_stuck();
                if stuck || (active && (all || driver.is_woken())) {
                    due.push(Arc::clone(driver));
                }
            }
        }
        let polled = polls.saturating_sub(std::mem::replace(&mut last.polls, polls));
        let passed = last.at.replace(Instant::now()).map(|at| at.elapsed());
        let is_loaded = passed.is_some_and(|passed| u128::from(polled) > BUSY_POLLS * passed.as_millis());
        let is_due = !due.is_empty();
        for driver in due {
            driver.poll_here();
        }
        let endpoint_polls = self.endpoint.get().map_or(0, |endpoint| endpoint.polls());
        let unread = !active && self.socket().is_some_and(|socket| socket.has_unread());
        let blocked = unread && last.unread && endpoint_polls == last.endpoint_polls;
        (last.unread, last.endpoint_polls) = (unread, endpoint_polls);
        if blocked {
            debug!("the callers' runtime is blocked; packets are moved by the transport's own thread");
            self.activate();
        }
        active || is_due || unread || is_woken || is_loaded
    }
}

/// State at the last check.
#[derive(Default)]
struct LastCheck {
    at: Option<Instant>,
    /// Number of polls of all drivers.
    polls: u64,
    /// Number of polls of the endpoint's driver.
    endpoint_polls: u64,
    /// Whether the socket had unread packets.
    unread: bool,
}

/// Checks the drivers of `standby` until the current runtime ends. Then the drivers end too.
pub(super) async fn watch(standby: Arc<Standby>, ticks: Ticks, quiet_interval: Duration) {
    let guard = EndOnDrop(standby);
    let standby = &guard.0;
    let mut last = LastCheck::default();
    let mut last_of_all = Instant::now();
    loop {
        let all = last_of_all.elapsed() >= BUSY_INTERVAL;
        if all {
            last_of_all = Instant::now();
        }
        let busy = standby.check(&mut last, all);
        if standby.signal.active.load(Ordering::Acquire) {
            // Checks again in both cases.
            let _ = timeout(BUSY_INTERVAL, standby.signal.woken.notified()).await;
        } else if busy {
            sleep(BUSY_INTERVAL).await;
        } else {
            let _ = timeout_at(ticks.after(quiet_interval), standby.urgent.notified()).await;
        }
    }
}

/// Ends the drivers when the transport's own runtime drops its tasks.
struct EndOnDrop(Arc<Standby>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.ended.store(true, Ordering::Release);
        let drivers = std::mem::take(&mut *lock(&self.0.drivers));
        for driver in drivers {
            driver.end();
        }
    }
}
