//! [`Computer`]: the power, the process, the clock and the log disk of a simulated machine.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rivven_raft::{
    storage::{DiskPace, SimulatedDisk},
    wiring::TaskGroup,
};
use rivven_types::{NodeId, internal::lock};
use tokio::time::timeout;

use crate::{Chance, Trace, environment::panic_text};

/// Time limit for the start of a program, in simulated time.
const BOOT_TIME: Duration = Duration::from_secs(60);

/// Time limit for the end of a killed node's tasks.
const KILL_TIME: Duration = Duration::from_secs(1);

/// Latency of a disk without faults.
const DISK_PACE: DiskPace = DiskPace {
    sync: Duration::from_millis(1),
    jitter: Duration::from_millis(2),
};

/// Slowest and fastest clock of a consensus core, in percent. Lease reads tolerate a difference of a tenth.
const CLOCKS: (u64, u64) = (95, 104);

/// Software of a [`Computer`], with its files other than the Raft log.
pub trait System: Sized + Send + Sync + 'static {
    /// Program after its start.
    type Program: Clone + Send + 'static;

    /// Prepares a boot, and returns the start of the program, which runs in the tasks of the boot.
    fn start(
        computer: &Computer<Self>,
        boot: Boot,
    ) -> impl Future<Output = Result<Self::Program, String>> + Send + 'static;

    /// Cuts the power of the files at once. The result is awaited after the tasks are aborted, and ends the program.
    fn cut_power(
        computer: &Computer<Self>,
        program: Option<Self::Program>,
    ) -> impl Future<Output = ()> + Send;

    /// Learns that the process is suspended or continues.
    fn set_paused(&self, _paused: bool) {}

    /// Speed of the clock during a boot, in percent, given a random one that lease reads tolerate.
    fn clock_percent(&self, drifted: u32) -> u32 {
        drifted
    }
}

/// One boot of a [`Computer`].
#[derive(Debug)]
pub struct Boot {
    /// Number of this boot, from 1.
    pub number: u64,
    /// Tasks of the process, which are suspended and killed with it.
    pub tasks: TaskGroup,
    /// Seed of the node's random choices.
    pub seed: u64,
    /// Speed of the consensus core's clock, in percent.
    pub clock_percent: u32,
}

/// Simulated machine that runs the system `S`. Clones are the same machine.
pub struct Computer<S: System>(Arc<Inner<S>>);

struct Inner<S: System> {
    id: NodeId,
    seed: u64,
    trace: Trace,
    log: SimulatedDisk,
    system: S,
    state: Mutex<State<S::Program>>,
}

struct State<P> {
    boots: u64,
    clock_offset_ms: i64,
    process: Option<Process<P>>,
}

struct Process<P> {
    tasks: TaskGroup,
    program: Option<P>,
    paused: bool,
}

impl<S: System> Clone for Computer<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: System> fmt::Debug for Computer<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Computer").field(&self.0.id).finish()
    }
}

impl<S: System> Computer<S> {
    /// Machine of the run with `seed` that is off, and has an empty log disk.
    #[must_use]
    pub fn new(id: NodeId, seed: u64, trace: Trace, system: S) -> Self {
        let log = SimulatedDisk::new(Chance::new(seed, id << 16 | 1).bits());
        log.set_pace(DISK_PACE);
        let state = State {
            boots: 0,
            clock_offset_ms: 0,
            process: None,
        };
        Self(Arc::new(Inner {
            id,
            seed,
            trace,
            log,
            system,
            state: Mutex::new(state),
        }))
    }

    /// Id of the machine's node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// Software of the machine.
    #[must_use]
    pub fn system(&self) -> &S {
        &self.0.system
    }

    /// Disk of the Raft log.
    #[must_use]
    pub fn log(&self) -> &SimulatedDisk {
        &self.0.log
    }

    /// Number of boots so far.
    #[must_use]
    pub fn boots(&self) -> u64 {
        self.state().boots
    }

    /// Program and its tasks; `None` while the machine is off or the program starts.
    #[must_use]
    pub fn program(&self) -> Option<(S::Program, TaskGroup)> {
        let state = self.state();
        let process = state.process.as_ref()?;
        Some((process.program.clone()?, process.tasks.clone()))
    }

    /// Whether there is a process, suspended or not.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.state().process.is_some()
    }

    /// Whether a process runs, and is not suspended.
    #[must_use]
    pub fn runs(&self) -> bool {
        let state = self.state();
        state.process.as_ref().is_some_and(|process| !process.paused)
    }

    fn state(&self) -> MutexGuard<'_, State<S::Program>> {
        lock(&self.0.state)
    }

    /// Starts the machine, unless it is on, and waits for its program. Returns whether this call has started it. A
    /// start that fails is a violation, unless the power was cut.
    pub async fn boot(&self) -> bool {
        let Some(boot) = self.power_on() else {
            return false;
        };
        let tasks = boot.tasks.clone();
        let failure = match timeout(BOOT_TIME, tasks.spawn(S::start(self, boot))).await {
            Ok(Ok(Some(Ok(program)))) => {
                let mut state = self.state();
                let process = state.process.as_mut().filter(|_| !tasks.is_aborted());
                return process.map(|process| process.program = Some(program)).is_some();
            }
            // The machine was killed, or lost its power during a write.
            Ok(Ok(None)) => return false,
            Ok(Ok(Some(Err(_)))) if self.0.log.is_off() => return false,
            Ok(Ok(Some(Err(error)))) => error,
            Ok(Err(panic)) => format!("it panicked: {}", panic_text(panic)),
            Err(_) => format!("it has not started after {BOOT_TIME:?}"),
        };
        let text = format!("the program of node {} does not start: {failure}", self.0.id);
        self.0.trace.violation(text);
        false
    }

    fn power_on(&self) -> Option<Boot> {
        let mut state = self.state();
        if state.process.is_some() {
            return None;
        }
        let id = self.0.id;
        let tasks = TaskGroup::simulated();
        tasks.set_clock_offset_ms(state.clock_offset_ms);
        state.boots += 1;
        state.process = Some(Process {
            tasks: tasks.clone(),
            program: None,
            paused: false,
        });
        self.0.log.power_up();
        let mut chance = Chance::new(self.0.seed, id << 16 | state.boots << 32 | 3);
        let (slowest, fastest) = CLOCKS;
        let drifted = u32::try_from(slowest + chance.below(fastest - slowest + 1)).unwrap_or(100);
        let clock_percent = self.0.system.clock_percent(drifted);
        let event = format_args!("node {id} boots, its clock at {clock_percent} %");
        self.0.trace.event(event);
        Some(Boot {
            number: state.boots,
            tasks,
            seed: chance.bits(),
            clock_percent,
        })
    }

    /// Cuts the power, if the machine is on: the process ends at once, and a random part of the unsynced writes
    /// reaches the disk.
    pub async fn kill(&self) {
        let Some(process) = self.state().process.take() else {
            return;
        };
        let Inner { id, trace, log, .. } = &*self.0;
        trace.event(format_args!("node {id} loses its power"));
        trace.count("power-cuts");
        log.cut_power();
        log.cut_power_after(u64::MAX);
        let ended = S::cut_power(self, process.program);
        process.tasks.abort();
        ended.await;
        if !process.tasks.join(KILL_TIME).await {
            trace.violation(format!("tasks of node {id} outlive it"));
        }
    }

    /// Suspends the process, if there is one.
    pub fn pause(&self) {
        self.set_paused(true);
    }

    /// Continues a suspended process.
    pub fn resume(&self) {
        self.set_paused(false);
    }

    fn set_paused(&self, paused: bool) {
        let mut state = self.state();
        let Some(process) = state.process.as_mut().filter(|process| process.paused != paused) else {
            return;
        };
        let what = if paused { "is suspended" } else { "continues" };
        self.0.trace.event(format_args!("node {} {what}", self.0.id));
        process.paused = paused;
        self.0.system.set_paused(paused);
        match paused {
            true => process.tasks.pause(),
            false => process.tasks.resume(),
        }
    }

    /// Steps the wall clock, for this boot and all later ones.
    pub(crate) fn set_clock_offset_ms(&self, offset: i64) {
        self.0.trace.event(format_args!(
            "the clock of node {} is off by {offset} ms",
            self.0.id
        ));
        let mut state = self.state();
        state.clock_offset_ms = offset;
        if let Some(process) = &state.process {
            process.tasks.set_clock_offset_ms(offset);
        }
    }

    /// Makes each sync of the log take `sync`, and a random part of `jitter`.
    pub fn slow_disk(&self, sync: Duration, jitter: Duration) {
        let event = format_args!("a sync of node {} takes {sync:?} and up to {jitter:?}", self.0.id);
        self.0.trace.event(event);
        self.0.log.set_pace(DiskPace { sync, jitter });
    }

    /// Ends the slowness or the hang of the log disk.
    pub fn heal_disk(&self) {
        self.0.log.set_pace(DISK_PACE);
        self.0.log.unhang();
    }
}
