//! Scope of a node: its task group, its random numbers, and the speed of its clock.

use std::{
    collections::hash_map::RandomState,
    future::{Future, poll_fn},
    hash::{BuildHasher, Hasher},
    pin::pin,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use rand::{Rng, SeedableRng};
use rand_pcg::Pcg64;
use rivven_transport_rpc::TaskGroup;
use rivven_types::internal::lock;
use tracing::{Dispatch, dispatcher};

use super::log_filter;

tokio::task_local! {
    /// Node that the running task belongs to. openraft's runtime has no `self` that could hold it. It grants no rights.
    static NODE: NodeScope;
}

/// Task group, random numbers and clock speed of a node. Clones refer to the same scope.
#[derive(Clone)]
pub(crate) struct NodeScope {
    group: TaskGroup,
    random: Arc<Mutex<Pcg64>>,
    clock_speed: ClockSpeed,
    subscribers: Arc<Subscribers>,
}

/// Subscribers of a node's tasks, if they are not that of the program.
#[derive(Default)]
struct Subscribers {
    running: Option<Dispatch>,
    /// Takes precedence once it is set.
    shutting_down: OnceLock<Dispatch>,
}

/// Clock speed of the running task's node; real time outside of a node.
pub(crate) fn current_clock_speed() -> ClockSpeed {
    NODE.try_with(|scope| scope.clock_speed)
        .unwrap_or(ClockSpeed::TRUE)
}

impl NodeScope {
    pub(crate) fn new(group: TaskGroup, seed: u64) -> Self {
        Self {
            group,
            random: Arc::new(Mutex::new(Pcg64::seed_from_u64(seed))),
            clock_speed: ClockSpeed::TRUE,
            subscribers: Arc::default(),
        }
    }

    /// Sets the clock speed.
    pub(crate) const fn with_clock_speed(mut self, clock_speed: ClockSpeed) -> Self {
        self.clock_speed = clock_speed;
        self
    }

    /// Sets the subscriber of the tasks.
    pub(crate) fn with_subscriber(mut self, subscriber: Option<Dispatch>) -> Self {
        self.subscribers = Arc::new(Subscribers {
            running: subscriber,
            shutting_down: OnceLock::new(),
        });
        self
    }

    /// Keeps the consensus library out of the log for good, in all tasks of the node.
    pub(crate) fn silence_library(&self) {
        if let Some(subscriber) = log_filter::subscriber_for_shutdown() {
            self.subscribers.shutting_down.get_or_init(|| subscriber);
        }
    }

    pub(crate) const fn clock_speed(&self) -> ClockSpeed {
        self.clock_speed
    }

    pub(crate) const fn group(&self) -> &TaskGroup {
        &self.group
    }

    /// Scope whose tasks can be stopped separately, and stop with those of this scope. Random numbers are shared.
    pub(crate) fn child(&self) -> Self {
        Self {
            group: self.group.child(),
            random: Arc::clone(&self.random),
            clock_speed: self.clock_speed,
            subscribers: Arc::clone(&self.subscribers),
        }
    }

    /// Runs `work` so that all tasks that it spawns, directly or indirectly, belong to this node.
    pub(crate) async fn run<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(NODE.scope(self.clone(), work));
        let Subscribers {
            running,
            shutting_down,
        } = &*self.subscribers;
        poll_fn(|context| match shutting_down.get().or(running.as_ref()) {
            None => work.as_mut().poll(context),
            Some(subscriber) => dispatcher::with_default(subscriber, || work.as_mut().poll(context)),
        })
        .await
    }

    pub(crate) fn next_u64(&self) -> u64 {
        // A poisoned generator is still usable.
        lock(&self.random).next_u64()
    }

    /// Scope of the running task. Outside of a node, as in the runtime's conformance suite, a new scope.
    pub(crate) fn current() -> Self {
        NODE.try_with(Self::clone)
            .unwrap_or_else(|_| Self::new(TaskGroup::current(), entropy()))
    }
}

/// Random number from the operating system. Uses the seeds of the standard library's hasher, which a simulation
/// controls.
pub(crate) fn entropy() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Speed of a node's clock in percent of real time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockSpeed(u32);

/// Slowest and fastest speed accepted.
const SPEED_RANGE: (u32, u32) = (1, 10_000);

impl ClockSpeed {
    /// Speed of every clock outside of simulation.
    pub(crate) const TRUE: Self = Self(100);

    /// Clock with a speed of `percent` of real time, limited to [`SPEED_RANGE`].
    pub(crate) const fn percent(percent: u32) -> Self {
        let (slowest, fastest) = SPEED_RANGE;
        if percent < slowest {
            Self(slowest)
        } else if percent > fastest {
            Self(fastest)
        } else {
            Self(percent)
        }
    }

    /// Real time that passes while this clock counts `counted`.
    pub(crate) fn real_time(self, counted: Duration) -> Duration {
        if self == Self::TRUE {
            return counted;
        }
        // Rounded up, so that a timer that has ended has counted its whole duration.
        let nanos = (counted.as_nanos().saturating_mul(100)).div_ceil(u128::from(self.0.max(1)));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Time that this clock counts while `true_time` passes.
    pub(crate) fn measured_time(self, true_time: Duration) -> Duration {
        if self == Self::TRUE {
            return true_time;
        }
        let nanos = true_time.as_nanos().saturating_mul(self.0.into()) / 100;
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}
