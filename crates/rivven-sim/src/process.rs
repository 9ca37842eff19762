//! [`run`]: one process for each seed.

pub(super) mod entropy;

use std::{
    collections::{BTreeMap, VecDeque},
    env,
    io::{self, Write},
    ops::Range,
    panic::Location,
    process::{Command, Output, Stdio},
    sync::{Arc, Mutex, OnceLock},
    thread,
    time::Duration,
};

use rivven_types::internal::lock;
use tokio::runtime::Builder;

use crate::{Trace, World, environment::NOTE};

/// Variable with the seed and the [`Call`] that a process simulates.
const CHILD: &str = "RIVVEN_SIM_CHILD";

/// Start of the variables with the failures of earlier calls, followed by the number of the call.
const FAILED: &str = "RIVVEN_SIM_FAILED_";

/// Maximum length of such a failure in characters. Linux limits a variable to 128 KiB.
const MAX_FAILURE: usize = 16_000;

/// Line by which the process of a seed proves that it has run the scenario.
const PASSED: &str = "the seed has passed";

/// Calls of [`run`] so far, by the name of the test: `None` for one that has passed, or its failure.
static CALLS: Mutex<BTreeMap<Option<String>, Vec<Option<String>>>> = Mutex::new(BTreeMap::new());

/// Variable with the only seed to run, set by the user to repeat a failure.
const SEED: &str = "RIVVEN_SIM_SEED";

/// Variable with the file that gets every event, set by the user.
const TRACE: &str = "RIVVEN_SIM_TRACE";

/// Wall-clock time without progress after which a run has failed.
const STANDSTILL: Duration = Duration::from_secs(60);

/// Last events that a failure prints.
const SHOWN_EVENTS: usize = 40;

/// Error on other systems, whose standard library does not take its randomness from `getrandom`.
const NEEDS_LINUX: &str = "the simulator needs Linux; on other systems, skip the test with \
                           `#[cfg_attr(not(target_os = \"linux\"), ignore = \"needs Linux\")]`";

/// Seeds of a [`run`]: a number, or a range.
#[derive(Clone, Debug)]
pub struct Seeds(Range<u64>);

impl From<u64> for Seeds {
    fn from(seed: u64) -> Self {
        Self(seed..seed.saturating_add(1))
    }
}

impl From<Range<u64>> for Seeds {
    fn from(seeds: Range<u64>) -> Self {
        Self(seeds)
    }
}

/// Simulates `program` once for each seed, and panics at the first failure.
///
/// Starts the current test binary again for each seed, with the current test as its filter, as many at a time as there
/// are cores. A failure prints the seed and the last events. `RIVVEN_SIM_SEED=17 cargo test NAME` repeats one seed;
/// with `RIVVEN_SIM_TRACE=FILE` it writes every event to a file.
///
/// The program may also call this from `main`; it is then started again with the same arguments. A test may call it
/// several times, if it makes the same calls in the same order whenever it runs.
///
/// # Panics
/// A seed fails, the binary lacks [`seeded_entropy!`](crate::seeded_entropy), or the system is not Linux.
#[track_caller]
#[expect(clippy::panic, reason = "it fails a test")]
pub fn run<F, Fut>(seeds: impl Into<Seeds>, program: F)
where
    F: FnOnce(World) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    let Seeds(seeds) = seeds.into();
    let call = Call::next(Location::caller());
    let failure = if let Ok(child) = env::var(CHILD) {
        let (seed, wanted) = child.split_once(' ').unwrap_or_default();
        if wanted == call.name()
            && let Ok(seed) = seed.parse()
        {
            end_with(seed, program);
        }
        // An earlier call of the same test ends as it did in the parent process.
        env::var(format!("{FAILED}{}", call.earlier.len())).ok()
    } else {
        let one = env::var(SEED).ok().and_then(|seed| seed.parse().ok());
        run_all(one.map_or(seeds, |seed: u64| Seeds::from(seed).0), &call)
    };
    lock(&CALLS).entry(call.test).or_default().push(failure.clone());
    if let Some(failure) = failure {
        panic!("{failure}");
    }
}

/// Call of [`run`], which the process of a seed must find again. Its place is not enough: a helper or a loop makes
/// several calls from one place.
struct Call {
    test: Option<String>,
    place: &'static Location<'static>,
    /// Failures of the test's earlier calls.
    earlier: Vec<Option<String>>,
}

impl Call {
    fn next(place: &'static Location<'static>) -> Self {
        let thread = thread::current();
        let test = thread.name().filter(|name| *name != "main").map(str::to_owned);
        let earlier = lock(&CALLS).get(&test).cloned().unwrap_or_default();
        Self { test, place, earlier }
    }

    fn name(&self) -> String {
        let test = self.test.as_deref().unwrap_or("main");
        format!(
            "call {} of `run` in `{test}`, at {}",
            self.earlier.len() + 1,
            self.place
        )
    }
}

/// Runs the seeds, and returns the description of the first failure.
fn run_all(seeds: Range<u64>, call: &Call) -> Option<String> {
    let jobs = thread::available_parallelism().map_or(1, usize::from);
    let left = Mutex::new(VecDeque::from_iter(seeds));
    let first = OnceLock::new();
    let worker = || {
        while first.get().is_none() {
            let Some(seed) = lock(&left).pop_front() else {
                return;
            };
            if let Some(failure) = run_one(seed, call) {
                first.get_or_init(|| failure);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(worker);
        }
    });
    first.into_inner()
}

/// Runs `seed` in a process of its own. Returns the description of a failure.
fn run_one(seed: u64, call: &Call) -> Option<String> {
    let failure = match start(seed, call) {
        Ok(output) => {
            let text = String::from_utf8_lossy(&output.stdout);
            let errors = String::from_utf8_lossy(&output.stderr);
            if !output.status.success() {
                format!("{text}{errors}")
            } else if text.contains(PASSED) {
                let notes = errors.lines().filter(|line| line.starts_with(NOTE));
                notes.for_each(|note| eprintln!("{note}"));
                return None;
            } else {
                format!(
                    "the process of the seed has ended without finishing {}; call `run` on the thread of the test or \
                     of `main`, in the same order each time, and do not end the process",
                    call.name()
                )
            }
        }
        Err(error) => format!("the process of the seed cannot be started: {error}"),
    };
    let test = call.test.as_deref().unwrap_or_default();
    Some(format!(
        "seed {seed} fails; repeat it with `{SEED}={seed} cargo test {test}`\n{failure}"
    ))
}

fn start(seed: u64, call: &Call) -> io::Result<Output> {
    let mut command = Command::new(env::current_exe()?);
    match &call.test {
        Some(test) => command.args([
            test,
            "--exact",
            "--nocapture",
            "--include-ignored",
            "--test-threads=1",
        ]),
        None => command.args(env::args_os().skip(1)),
    };
    for (number, failure) in call.earlier.iter().enumerate() {
        if let Some(failure) = failure {
            let text = failure.chars().filter(|letter| *letter != '\0').take(MAX_FAILURE);
            command.env(format!("{FAILED}{number}"), text.collect::<String>());
        }
    }
    command
        .env(CHILD, format!("{seed} {}", call.name()))
        .stdin(Stdio::null())
        .output()
}

/// Simulates `seed` in this process, and ends it.
fn end_with<F, Fut>(seed: u64, program: F) -> !
where
    F: FnOnce(World) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    let file = env::var_os(TRACE).and_then(|path| std::fs::File::create(path).ok());
    let ended = simulate(
        seed,
        file.map(|file| Box::new(io::LineWriter::new(file)) as _),
        program,
    );
    let mut out = io::stdout().lock();
    let code = match ended {
        Ok(trace) => {
            let violations = trace.violations();
            if violations.is_empty() {
                let _ = writeln!(out, "{PASSED}");
            } else {
                let events = trace.last_events(SHOWN_EVENTS);
                let violations = violations.iter().map(|violation| format!("    {violation}"));
                for line in events.into_iter().chain(violations) {
                    let _ = writeln!(out, "{line}");
                }
            }
            i32::from(!trace.violations().is_empty())
        }
        Err(error) => {
            let _ = writeln!(out, "{error}");
            2
        }
    };
    drop(out);
    // Ends the process without the rest of the test, which belongs to the parent process.
    std::process::exit(code)
}

/// Ends the process once simulated time stands still, because a task runs again and again without waiting for anything.
#[expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "it watches the simulation from outside, and the parent process shows its output"
)]
fn watch(seed: u64, running: &OnceLock<Trace>) {
    let mut before = None;
    loop {
        thread::sleep(STANDSTILL);
        let Some(trace) = running.get() else { continue };
        let looks = Some(trace.looks());
        if looks == before {
            for event in trace.last_events(SHOWN_EVENTS) {
                println!("{event}");
            }
            println!("seed {seed}: simulated time stands still: a task runs again and again without waiting");
            std::process::exit(2);
        }
        before = looks;
    }
}

/// Simulates `program` in this process, which must simulate nothing else. Writes each event as a line to `out`.
///
/// For programs that start a process for each seed by themselves; tests call [`run`].
///
/// # Errors
/// The program lacks [`seeded_entropy!`](crate::seeded_entropy), the simulation panicked, or there is no thread or no
/// temporary directory for it. [`io::ErrorKind::Unsupported`] if the system is not Linux.
pub fn simulate<F, Fut>(seed: u64, out: Option<Box<dyn Write + Send>>, program: F) -> io::Result<Trace>
where
    F: FnOnce(World) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    if !cfg!(target_os = "linux") {
        return Err(io::Error::new(io::ErrorKind::Unsupported, NEEDS_LINUX));
    }
    let scratch = tempfile::Builder::new().prefix("rivven-sim-").tempdir()?;
    let scratch_path = scratch.path().to_path_buf();
    entropy::take_over(seed);
    if !entropy::is_hooked() {
        let remedy = "write `rivven_sim::seeded_entropy!();` at the top level of this program";
        return Err(io::Error::other(remedy));
    }
    let running = Arc::new(OnceLock::new());
    let watched = Arc::clone(&running);
    thread::Builder::new().spawn(move || watch(seed, &watched))?;
    let simulation = move || {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()?;
        Ok(runtime.block_on(async {
            let world = World::new(seed, out, scratch_path);
            let _ = running.set(world.trace().clone());
            world.play(program).await;
            world.trace().clone()
        }))
    };
    // The check has drawn from the generator.
    entropy::take_over(seed);
    // A thread draws the seeds of its hash maps when it first needs them, so the simulation has a new thread.
    let thread = thread::Builder::new()
        .name(format!("seed {seed}"))
        .spawn(simulation)?;
    thread
        .join()
        .unwrap_or_else(|_| Err(io::Error::other("the simulation panicked")))
}
