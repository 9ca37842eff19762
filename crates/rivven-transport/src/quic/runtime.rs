//! Runtime of the transport's own, with one thread: it dials, accepts, pings, and runs the standby for the callers'
//! runtime.

use std::{cell::RefCell, io, sync::Mutex, thread, time::Duration};

use quinn::Endpoint;
use rivven_transport_rpc::{TaskGroup, internal::lock};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    time::timeout,
};
use tracing::{
    dispatcher::{self, DefaultGuard, Dispatch},
    subscriber::NoSubscriber,
    warn,
};

use super::limits::{CLOSE_TIME, MAX_LOOKUPS};

/// Longest wait for the runtime's threads to stop, after all connections are closed.
const STOP_TIME: Duration = Duration::from_secs(1);

thread_local! {
    static LOGGING: RefCell<Option<DefaultGuard>> = const { RefCell::new(None) };
}

/// Runtime with one thread, which runs no code of the user. Empty if the user has provided a runtime instead.
///
/// Stopping it drops all tasks that hold the socket, so the port is free after [`IoRuntime::stop`].
pub(super) struct IoRuntime(Mutex<Option<OwnRuntime>>);

impl IoRuntime {
    pub(super) fn start() -> io::Result<(Self, Handle)> {
        let log = inherited_log();
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(MAX_LOOKUPS)
            .thread_name("rivven-quic")
            .on_thread_start(move || {
                let guard = log.as_ref().map(dispatcher::set_default);
                LOGGING.with_borrow_mut(|slot| *slot = guard);
            })
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        Ok((Self(Mutex::new(Some(OwnRuntime(Some(runtime))))), handle))
    }

    /// Uses the runtime of `handle`, which continues when the transport ends.
    pub(super) const fn borrowed(handle: Handle) -> (Self, Handle) {
        (Self(Mutex::new(None)), handle)
    }

    /// Ends all tasks and releases the socket. A thread of `callers` waits for that.
    pub(super) async fn stop(&self, callers: &TaskGroup) {
        let runtime = lock(&self.0).take();
        if let Some(runtime) = runtime {
            // The wait has no result, and nothing can be done if it fails.
            let _ = callers.blocking(move || runtime.stop(None)).await;
        }
    }

    /// Like [`Self::stop`], but does not wait. Sends the close frames of `endpoint` first.
    pub(super) fn stop_in_background(&self, endpoint: Option<Endpoint>) {
        let Some(runtime) = lock(&self.0).take() else {
            return;
        };
        let stopping = thread::Builder::new()
            .name("rivven-quic-end".into())
            .spawn(move || runtime.stop(endpoint));
        if let Err(error) = stopping {
            warn!(%error, "no thread to end the transport on; its port is free when the process ends");
        }
    }
}

/// Runtime that can be dropped on every thread. Dropping tokio's own panics where blocking is not allowed, for instance
/// when the task that was to stop it is cancelled.
struct OwnRuntime(Option<Runtime>);

impl OwnRuntime {
    /// Ends all tasks, after the close frames of `endpoint` were sent.
    fn stop(mut self, endpoint: Option<Endpoint>) {
        let Some(runtime) = self.0.take() else {
            return;
        };
        if let Some(endpoint) = endpoint {
            let idle = async { timeout(CLOSE_TIME, endpoint.wait_idle()).await };
            // A peer that misses the close frame detects the end by a timeout.
            let _ = runtime.block_on(idle);
        }
        runtime.shutdown_timeout(STOP_TIME);
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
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
        let (own, _) = IoRuntime::start().unwrap();
        let callers = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let group = TaskGroup::new(callers.handle().clone());
        callers.shutdown_background();
        own.stop(&group).await;
        assert!(lock(&own.0).is_none());
    }
}
