//! Runtime of the transport's own, with one thread: it dials, accepts, pings, and runs the standby for the callers'
//! runtime.

use std::{
    cell::RefCell,
    io,
    sync::{Arc, Mutex, Weak},
    thread,
    time::Duration,
};

use quinn::Endpoint;
use rivven_transport_rpc::{Lifecycle, TaskGroup, internal::Ticks};
use rivven_types::internal::lock;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    time::timeout,
};
use tracing::{
    dispatcher::{self, DefaultGuard, Dispatch},
    subscriber::NoSubscriber,
    warn,
};

use super::{
    callers_runtime::CallersRuntime,
    inbound::AbortOnDrop,
    standby::{self, Standby},
};
use crate::limits::{CLOSE_TIME, MAX_CLIENT_LOOKUPS, MAX_LOOKUPS};

/// Longest wait for the runtime's threads to stop, after all connections are closed.
const STOP_TIME: Duration = Duration::from_secs(1);

thread_local! {
    static LOGGING: RefCell<Option<DefaultGuard>> = const { RefCell::new(None) };

    /// Runtime of the clients that this thread has started. It is not one for the whole process, because it inherits the
    /// log subscriber of this thread.
    static OF_CLIENTS: RefCell<Weak<OwnRuntime>> = const { RefCell::new(Weak::new()) };
}

/// Runtime with one thread, which runs no code of the user. Or the runtime that the user has provided instead.
///
/// Stopping it drops all tasks that hold the socket, so the port is free after [`IoRuntime::stop`].
pub(super) struct IoRuntime {
    handle: Handle,
    /// `None` for the user's runtime, and once stopped.
    own: Mutex<Option<Arc<OwnRuntime>>>,
    /// Task of the standby. Its end drops the tasks of quinn.
    standby: TaskGroup,
}

impl IoRuntime {
    /// Starts a thread for one endpoint.
    pub(super) fn start() -> io::Result<Self> {
        Ok(Self::on(OwnRuntime::start(MAX_LOOKUPS)?))
    }

    /// Shares the thread of the clients that the current thread has started. It ends with the last of them.
    ///
    /// With a thread for each, thousands of clients in one process would leave their callers no processor time.
    pub(super) fn of_clients() -> io::Result<Self> {
        if let Some(running) = OF_CLIENTS.with_borrow(Weak::upgrade) {
            return Ok(Self::on(running));
        }
        let started = OwnRuntime::start(MAX_CLIENT_LOOKUPS)?;
        OF_CLIENTS.set(Arc::downgrade(&started));
        Ok(Self::on(started))
    }

    /// Uses the runtime of `handle`, which continues when the transport ends.
    pub(super) fn borrowed(handle: Handle) -> Self {
        Self {
            own: Mutex::new(None),
            standby: TaskGroup::new(handle.clone()),
            handle,
        }
    }

    fn on(own: Arc<OwnRuntime>) -> Self {
        let runtime = Self::borrowed(own.handle.clone());
        *lock(&runtime.own) = Some(own);
        runtime
    }

    pub(super) fn new_group(&self) -> TaskGroup {
        TaskGroup::new(self.handle.clone())
    }

    /// Runtime for packets: that of the user, or else that of the `callers` with a standby on this thread.
    pub(super) fn drivers(
        &self,
        callers: &Handle,
        node: &Lifecycle,
        ticks: Ticks,
        quiet_interval: Duration,
    ) -> CallersRuntime {
        if lock(&self.own).is_none() {
            return CallersRuntime::new(self.handle.clone(), None);
        }
        let standby = Standby::new(self.handle.clone());
        let tasks = self.standby.clone().supervised_by(node);
        tasks.spawn_loop(
            "quic-standby",
            standby::watch(Arc::clone(&standby), ticks, quiet_interval),
        );
        CallersRuntime::new(callers.clone(), Some(standby))
    }

    /// Ends the tasks of quinn, and the thread unless other clients use it. A thread of `callers` waits for that.
    pub(super) async fn stop(&self, callers: &TaskGroup) {
        if let Some(stop) = self.take_stop(None) {
            // The wait has no result, and nothing can be done if it fails.
            let _ = callers.blocking(stop).await;
        }
    }

    /// Like [`Self::stop`], but does not wait. Sends the close frames of `endpoint` first.
    pub(super) fn stop_in_background(&self, endpoint: Option<Endpoint>) {
        let Some(stop) = self.take_stop(endpoint) else {
            return;
        };
        if let Err(error) = thread::Builder::new().name("rivven-quic-end".into()).spawn(stop) {
            warn!(%error, "no thread to end the transport on; its port is free when the process ends");
        }
    }

    /// Returns the blocking work of a stop. `None` if there is nothing to stop.
    fn take_stop(&self, endpoint: Option<Endpoint>) -> Option<impl FnOnce() + Send + use<>> {
        let own = lock(&self.own).take()?;
        let standby = AbortOnDrop(self.standby.clone());
        Some(move || {
            own.handle.block_on(async {
                if let Some(endpoint) = endpoint {
                    // A peer that misses the close frame detects the end by a timeout.
                    let _ = timeout(CLOSE_TIME, endpoint.wait_idle()).await;
                }
                standby.0.abort();
                standby.0.join(STOP_TIME).await;
            });
            if let Some(runtime) = Arc::into_inner(own).and_then(|mut last| last.runtime.take()) {
                runtime.shutdown_timeout(STOP_TIME);
            }
        })
    }
}

/// A transport that fails to start must not leave its standby on a shared thread.
impl Drop for IoRuntime {
    fn drop(&mut self) {
        if lock(&self.own).is_some() {
            self.standby.abort();
        }
    }
}

/// Runtime that can be dropped on every thread. Dropping tokio's own panics where blocking is not allowed, for instance
/// when the task that was to stop it is cancelled.
struct OwnRuntime {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl OwnRuntime {
    fn start(max_lookups: usize) -> io::Result<Arc<Self>> {
        let log = inherited_log();
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(max_lookups)
            .thread_name("rivven-quic")
            .on_thread_start(move || {
                let guard = log.as_ref().map(dispatcher::set_default);
                LOGGING.with_borrow_mut(|slot| *slot = guard);
            })
            .enable_all()
            .build()?;
        Ok(Arc::new(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        }))
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Log subscriber of the current thread. `None` if it has none; then a global one that is set later is used.
fn inherited_log() -> Option<Dispatch> {
    let log = dispatcher::get_default(Dispatch::clone);
    (!log.is::<NoSubscriber>()).then_some(log)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As when a program returns from `main` while a client is dropped.
    #[tokio::test]
    async fn the_runtime_is_stopped_although_that_of_the_callers_has_ended() {
        let own = IoRuntime::start().unwrap();
        let callers = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let group = TaskGroup::new(callers.handle().clone());
        callers.shutdown_background();
        own.stop(&group).await;
        assert!(lock(&own.own).is_none());
    }

    #[tokio::test]
    async fn clients_share_a_thread_that_ends_with_the_last_of_them() {
        let thread_of = async |runtime: &IoRuntime| {
            let task = runtime.handle.spawn(async { thread::current().id() });
            task.await.ok()
        };
        let [one, two] = [(); 2].map(|()| IoRuntime::of_clients().unwrap());
        let thread = thread_of(&one).await.unwrap();
        one.stop(&TaskGroup::current()).await;
        assert!(one.standby.is_aborted() && !two.standby.is_aborted());
        assert_eq!(thread_of(&two).await, Some(thread));
        two.stop(&TaskGroup::current()).await;
        assert_eq!(thread_of(&two).await, None);
    }
}
