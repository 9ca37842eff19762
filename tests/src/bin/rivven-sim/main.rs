//! Runs one seed of the simulation in a separate process, and prints a summary line.
//!
//! `cargo xtask sim` starts one process for each seed. State of a process, such as the seeds of its hash maps, is
//! then the same for a single seed and for one of many.

rivven_sim::seeded_entropy!();

use std::{
    fs::File,
    io::{LineWriter, Write},
    process::ExitCode,
    sync::{Mutex, OnceLock},
    time::Duration,
};

use rivven_sim::{Faults, World};
use rivven_tests::sim::{
    broker::{
        kills, named, no_acknowledged_record_is_lost, serves_while_a_minority_is_sick,
        stuck_replicas_lose_nothing,
    },
    operator::{self, Mistake, no_mistake_mixes_destroys_or_hides},
    run::{Plan, Report, run},
    scenario,
};
use tokio::time::Instant;
use tracing_subscriber::{
    filter::Targets, fmt::format::Writer, layer::SubscriberExt as _, util::SubscriberInitExt as _,
};

/// Messages of all panics, including caught ones.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn main() -> ExitCode {
    let mut words = std::env::args().skip(1).peekable();
    if words.next_if_eq("list").is_some() {
        for script in scenario::SCRIPTS {
            println!("{}", script.name);
        }
        return ExitCode::SUCCESS;
    }
    let mut number = || words.next().and_then(|word| word.parse::<u64>().ok());
    let (Some(seed), Some(seconds), Some(nodes)) = (number(), number(), number()) else {
        eprintln!(
            "usage: rivven-sim SEED SECONDS NODES SCENARIO [TRACE]; `cargo xtask sim` is the way to run it"
        );
        return ExitCode::from(2);
    };
    let mut plan = Plan {
        seed,
        seconds,
        nodes,
        script: None,
    };
    let time = Duration::from_secs(seconds);
    let survives = |faults| move |world| no_acknowledged_record_is_lost(world, nodes, time, faults);
    let serves = |faults| move |world| serves_while_a_minority_is_sick(world, nodes, time, faults);
    let name = words.next();
    if let Some(faults) = name
        .as_deref()
        .and_then(|name| named(name.strip_prefix("sick=")?))
    {
        return simulate_cluster(seed, serves(faults), words.next());
    }
    if let Some(mistakes) = name.as_deref().and_then(mistakes) {
        let program = move |world| no_mistake_mixes_destroys_or_hides(world, nodes, time, mistakes);
        return simulate_cluster(seed, program, words.next());
    }
    plan.script = match name.as_deref() {
        Some("cluster") => return simulate_cluster(seed, survives(Faults::everything()), words.next()),
        Some("kills") => return simulate_cluster(seed, survives(kills()), words.next()),
        Some("stuck-replicas") => {
            let program = move |world| stuck_replicas_lose_nothing(world, nodes, time);
            return simulate_cluster(seed, program, words.next());
        }
        Some("sick") => return simulate_cluster(seed, serves(Faults::sick()), words.next()),
        Some("slow") => return simulate_cluster(seed, serves(Faults::slow()), words.next()),
        Some("sick-at-once") => return simulate_cluster(seed, survives(Faults::sick()), words.next()),
        None | Some("raft") => None,
        Some(name) => match scenario::named(name) {
            Some(script) => Some(script),
            None => {
                let names: Vec<_> = scenario::SCRIPTS.iter().map(|script| script.name).collect();
                eprintln!(
                    "there is no scenario `{name}`; there are cluster, kills, stuck-replicas, sick, sick=FAULT,FAULT, sick-at-once, slow, operator, operator=MISTAKE, exhaustion, raft, {}",
                    names.join(", ")
                );
                return ExitCode::from(2);
            }
        },
    };
    match simulate(plan, words.next()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Mistakes of the scenarios `operator`, `operator=LIST` and `exhaustion`.
fn mistakes(scenario: &str) -> Option<Vec<Mistake>> {
    match scenario {
        "exhaustion" => Some(operator::exhaustions()),
        "operator" => Some(operator::survived()),
        _ => operator::named(scenario.strip_prefix("operator=")?),
    }
}

/// Simulates a whole cluster with `rivven-log` on top.
fn simulate_cluster<F, Fut>(seed: u64, program: F, trace: Option<String>) -> ExitCode
where
    F: FnOnce(World) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    show_logs();
    match open(trace).and_then(|out| rivven_sim::simulate(seed, out, program)) {
        Ok(trace) => {
            let counts = trace.counts();
            let violations = trace.violations();
            let hash = trace.hash();
            let events = trace.moment();
            let ops = counts.get("acknowledged");
            let ops = ops.copied().unwrap_or_default();
            let found = violations.len();
            println!("seed {seed} hash {hash:016x} events {events} ops {ops} violations {found}");
            let counts = counts.iter().map(|(name, count)| format!(" {name} {count}"));
            eprintln!("counts{}", counts.collect::<String>());
            for violation in &violations {
                println!("    {violation}");
            }
            ExitCode::from(u8::from(!violations.is_empty()))
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Writes the logs of the nodes to standard error, with simulated time, if `RUST_LOG` is set.
fn show_logs() {
    fn simulated_time(out: &mut Writer<'_>) -> std::fmt::Result {
        static START: OnceLock<Instant> = OnceLock::new();
        write!(
            out,
            "{:>10.3}",
            START.get_or_init(Instant::now).elapsed().as_secs_f64()
        )
    }
    if let Ok(Ok(filter)) = std::env::var("RUST_LOG").map(|text| text.parse::<Targets>()) {
        let timer: fn(&mut Writer<'_>) -> std::fmt::Result = simulated_time;
        let logs = tracing_subscriber::fmt::layer()
            .with_timer(timer)
            .with_ansi(false)
            .with_writer(std::io::stderr);
        tracing_subscriber::registry().with(logs).with(filter).init();
    }
}

/// Opens the file for the events.
fn open(trace: Option<String>) -> std::io::Result<Option<Box<dyn Write + Send>>> {
    Ok(match trace {
        None => None,
        Some(path) => Some(Box::new(LineWriter::new(File::create(path)?))),
    })
}

fn simulate(plan: Plan, trace: Option<String>) -> std::io::Result<bool> {
    let out = open(trace)?;
    let root = tempfile::TempDir::new_in(scratch())?;
    std::panic::set_hook(Box::new(|panic| {
        PANICS
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .push(panic.to_string());
    }));
    rivven_sim::internal::take_over(plan.seed);
    // A thread obtains its hash seeds when it first needs them, so the simulation runs in a new thread.
    let path = root.path().to_path_buf();
    let seed = plan.seed;
    let thread = std::thread::Builder::new()
        .name("simulation".into())
        .spawn(move || run(&plan, &path, out))?;
    let report = thread
        .join()
        .map_err(|_| std::io::Error::other("the simulation panicked"))??;
    let panics = PANICS.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    Ok(print(seed, &report, &panics))
}

/// Directory for small files: in memory, if `/dev/shm` exists.
fn scratch() -> std::path::PathBuf {
    let memory = std::path::Path::new("/dev/shm");
    if memory.is_dir() {
        memory.into()
    } else {
        std::env::temp_dir()
    }
}

fn print(seed: u64, report: &Report, panics: &[String]) -> bool {
    let violations = report.violations.len() + panics.len();
    let Report {
        hash, events, ops, ..
    } = report;
    println!("seed {seed} hash {hash:016x} events {events} ops {ops} violations {violations}");
    // Printed to standard error, for `cargo xtask sim`, which adds up the counts of all seeds.
    let counts = report.counts().into_iter();
    let counts: String = counts.map(|(name, count)| format!(" {name} {count}")).collect();
    eprintln!("counts{counts}");
    for violation in &report.violations {
        println!("    {violation}");
    }
    for panic in panics {
        println!("    {panic}");
    }
    violations == 0
}
