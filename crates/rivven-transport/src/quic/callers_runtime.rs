//! Runtime for quinn's tasks: that of the callers.
//!
//! quinn has one task per endpoint and one per connection, which move packets between the socket and the streams.
//! On the callers' runtime, a call needs no thread change on its way to the socket and back; a thread of their own
//! would need several. While that runtime is blocked, [`Standby`] polls the tasks.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::{Arc, Mutex, Weak},
    task::{Context, Poll, Waker},
    time::Instant,
};

use quinn::{AsyncTimer, AsyncUdpSocket, TokioRuntime};
use rivven_types::internal::lock;
use tokio::{runtime::Handle, task::coop::unconstrained};

use super::{registered::Registered, standby::Standby};
use crate::driver::{Driver, Task};

/// Runs quinn's tasks, timers and socket on the callers' runtime, whichever thread creates them.
#[derive(Debug)]
pub(super) struct CallersRuntime {
    handle: Handle,
    standby: Option<Arc<Standby>>,
    /// All drivers that run, and some that have ended.
    drivers: Mutex<Vec<Weak<Driver>>>,
}

impl CallersRuntime {
    /// Standby of the endpoint; dangling if it has none.
    pub(super) fn standby(&self) -> Weak<Standby> {
        self.standby.as_ref().map(Arc::downgrade).unwrap_or_default()
    }

    /// Uses the runtime of `handle`. `standby` replaces it while it is blocked, if the transport has its own thread.
    pub(super) const fn new(handle: Handle, standby: Option<Arc<Standby>>) -> Self {
        Self {
            handle,
            standby,
            drivers: Mutex::new(Vec::new()),
        }
    }

    /// Sends the packets that the connections have ready, such as their close frames, from this thread.
    pub(super) async fn flush(&self) {
        let drivers: Vec<_> = lock(&self.drivers).iter().filter_map(Weak::upgrade).collect();
        // Once the budget of this task is used up, a driver would not see its events.
        unconstrained(async { drivers.iter().for_each(Driver::poll_now) }).await;
    }
}

impl quinn::Runtime for CallersRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let _entered = self.handle.enter();
        Box::pin(Timer {
            at,
            timer: TokioRuntime.new_timer(at),
            standby: self.standby.clone(),
        })
    }

    fn spawn(&self, task: Task) {
        let signal = self.standby.as_ref().map(|standby| standby.signal());
        let driver = Driver::new(task, signal.unwrap_or_default());
        if let Some(standby) = &self.standby {
            standby.register(&driver);
        }
        let mut drivers = lock(&self.drivers);
        if drivers.len() == drivers.capacity() {
            drivers.retain(|driver| driver.strong_count() > 0);
        }
        drivers.push(Arc::downgrade(&driver));
        drop(drivers);
        let waker = Waker::from(Arc::clone(&driver));
        let runner = Runner {
            driver,
            standby: self.standby.clone(),
        };
        // A runtime that has ended drops the runner at once, which enters another. Within `tokio::spawn` that would panic.
        self.handle.spawn(poll_fn(move |cx| runner.poll(cx, &waker)));
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _entered = self.handle.enter();
        match &self.standby {
            Some(standby) => standby.wrap(socket),
            None => Ok(Registered::new(socket)? as Arc<dyn AsyncUdpSocket>),
        }
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// Timer of the callers' runtime, so that setting it wakes no other thread.
///
/// An expired timer wakes only that runtime. A driver that another thread polls still sees that the timer has
/// expired.
#[derive(Debug)]
struct Timer {
    at: Instant,
    timer: Pin<Box<dyn AsyncTimer>>,
    standby: Option<Arc<Standby>>,
}

impl Timer {
    /// Whether the callers' runtime has ended. Its timers must not be used then, because they panic.
    fn has_runtime_ended(&self) -> bool {
        self.standby
            .as_ref()
            .is_some_and(|standby| standby.has_runtime_ended())
    }
}

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        self.at = at;
        if !self.has_runtime_ended() {
            self.timer.as_mut().reset(at);
        }
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.at <= quinn::Runtime::now(&TokioRuntime) {
            Poll::Ready(())
        } else if self.has_runtime_ended() {
            Poll::Pending
        } else {
            self.timer.as_mut().poll(cx)
        }
    }
}

/// Task on the callers' runtime that polls a driver.
///
/// If it is dropped because that runtime ends, the standby continues with the driver. Without a standby the driver
/// is ended here: its connection holds its waker, and so the driver would never be dropped.
struct Runner {
    driver: Arc<Driver>,
    standby: Option<Arc<Standby>>,
}

impl Runner {
    fn poll(&self, cx: &Context<'_>, waker: &Waker) -> Poll<()> {
        if let Some(standby) = &self.standby {
            standby.runtime_has_polled(&self.driver);
        }
        self.driver.poll_as_runner(cx, waker)
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        if self.driver.has_ended() {
            return;
        }
        let standby = self.standby.as_ref();
        if !standby.is_some_and(|standby| standby.replace_runtime()) {
            self.driver.end();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::mpsc::{Receiver, Sender, channel},
        thread::{self, ThreadId},
        time::Duration,
    };

    use quinn::Runtime as _;
    use rivven_transport_rpc::internal::Ticks;
    use tokio::runtime::{Builder, Runtime};

    use super::{super::standby::watch, *};
    use crate::driver::send_now;

    /// Starts a runtime and a driver on it. The driver reports the thread and waker of each poll.
    fn driver() -> (Runtime, Receiver<(ThreadId, Waker)>) {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let (polled, seen): (Sender<_>, _) = channel();
        CallersRuntime::new(runtime.handle().clone(), None).spawn(Box::pin(poll_fn(move |cx| {
            // Fails once the test has ended.
            let _ = polled.send((thread::current().id(), cx.waker().clone()));
            Poll::Pending
        })));
        (runtime, seen)
    }

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn a_driver_is_polled_by_the_thread_that_sends_and_otherwise_by_its_runtime() {
        let (_runtime, seen) = driver();
        let (worker, waker) = seen.recv_timeout(TIMEOUT).unwrap();
        assert_ne!(worker, thread::current().id());
        // The runtime polls the driver again if it was still polling it.
        let here = (0..1_000).any(|_| {
            send_now(|| waker.wake_by_ref());
            seen.recv_timeout(TIMEOUT).unwrap().0 == thread::current().id()
        });
        assert!(here);
        waker.wake();
        assert_eq!(seen.recv_timeout(TIMEOUT).unwrap().0, worker);
    }

    #[test]
    fn without_a_standby_a_driver_ends_with_its_runtime_although_its_waker_is_held() {
        let (runtime, seen) = driver();
        let (_, waker) = seen.recv_timeout(TIMEOUT).unwrap();
        runtime.shutdown_timeout(TIMEOUT);
        send_now(|| waker.wake());
        assert!(seen.recv_timeout(TIMEOUT).is_err(), "polled after its end");
    }

    #[test]
    fn the_standby_takes_a_driver_that_begins_after_the_end_of_the_runtime() {
        let [callers, own] = [(); 2].map(|()| Builder::new_multi_thread().enable_all().build().unwrap());
        let standby = Standby::new(own.handle().clone());
        let runtime = CallersRuntime::new(callers.handle().clone(), Some(Arc::clone(&standby)));
        let _socket = runtime.wrap_udp_socket(std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        callers.shutdown_timeout(TIMEOUT);
        let (polled, seen) = channel();
        runtime.spawn(Box::pin(async move { polled.send(()).unwrap() }));
        let ticks = Ticks::starting_at(tokio::time::Instant::now());
        own.spawn(watch(standby, ticks, TIMEOUT));
        seen.recv_timeout(TIMEOUT).unwrap();
    }

    #[test]
    fn the_end_of_a_driver_is_not_taken_for_the_end_of_its_runtime() {
        let [callers, own] = [(); 2].map(|()| {
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
            runtime.unwrap()
        });
        let standby = Standby::new(own.handle().clone());
        let runtime = CallersRuntime::new(callers.handle().clone(), Some(Arc::clone(&standby)));
        runtime.spawn(Box::pin(async {}));
        let (polled, second) = channel();
        runtime.spawn(Box::pin(async move {
            polled.send(()).unwrap();
            std::future::pending().await
        }));
        // The runtime has a single worker thread, so it has dropped the first driver before it polls the second one.
        second.recv_timeout(TIMEOUT).unwrap();
        assert!(!standby.has_runtime_ended());
        callers.shutdown_timeout(TIMEOUT);
        assert!(standby.has_runtime_ended());
    }
}
