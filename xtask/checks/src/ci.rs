//! `cargo xtask ci`: all checks that a change must pass. They write only to the target directory.

mod causes;
pub(crate) mod steps;
mod times;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Mutex, MutexGuard, OnceLock, PoisonError},
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, ensure};
use xtask_support::program;

use self::{
    steps::{Mode, Queue, Step},
    times::Times,
};

/// File with the usual times of the steps.
const USUAL_TIMES: &str = ".ci/times";

/// Time on two cores after which a part should be split. Exceeding it is no failure, because machines differ.
const PART_SECONDS: u64 = 25 * 60;

/// Runs a command, and writes its processor time to the file `$0`.
const MEASURE: &str = r#""$@"; status=$?; times >"$0"; exit $status"#;

/// Extent of the checks.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Args {
    /// Parts or steps to run, also those of --long. Default: all.
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Also run long checks: sweeps over many seeds, upgrades, benchmarks, other builds. Takes hours.
    #[arg(long)]
    long: bool,
    /// List the parts and steps with their commands.
    #[arg(long)]
    list: bool,
    /// Skip the steps that are listed before this part or step.
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// Skip the steps that have passed on this commit.
    #[arg(long)]
    resume: bool,
    /// Run the remaining steps after a failure.
    #[arg(long)]
    keep_going: bool,
}

/// Runs the selected checks in the workspace at `root`.
pub(crate) fn check(root: &Path, args: &Args) -> Result<()> {
    let steps = select(args)?;
    if args.list {
        for step in &steps {
            println!("{:<21} {:<23} cargo {}", step.part, step.name, step.command);
        }
        return Ok(());
    }
    Run::new(root, program::target_directory(root)?.join("ci"), args)?.all(&steps)
}

/// Runs all automatic rewrites.
pub(crate) fn fix(root: &Path) -> Result<()> {
    for command in steps::REWRITES {
        let status = Command::new("cargo")
            .args(command.split(' '))
            .current_dir(root)
            .status()?;
        ensure!(status.success(), "`cargo {command}` failed");
    }
    Ok(())
}

fn select(args: &Args) -> Result<Vec<Step>> {
    let mut steps = steps::all(args.long || !args.names.is_empty());
    let is_named = |step: &Step, name: &String| step.name == *name || step.part == name;
    let position = |name| {
        let found = steps.iter().position(|step| is_named(step, name));
        found.with_context(|| format!("no part or step `{name}`; see `cargo xtask ci --long --list`"))
    };
    for name in &args.names {
        position(name)?;
    }
    let first = args.from.as_ref().map_or(Ok(0), position)?;
    steps.drain(..first);
    steps.retain(|step| args.names.is_empty() || args.names.iter().any(|name| is_named(step, name)));
    ensure!(!steps.is_empty(), "--from skips all named steps");
    Ok(steps)
}

/// First step and all steps of each part. A part with steps in two queues appears once for each queue.
fn parts(steps: &[Step]) -> impl Iterator<Item = (&Step, &[Step])> {
    let parts = steps.chunk_by(|one, next| one.part == next.part && one.queue == next.queue);
    parts.filter_map(|part| Some((part.first()?, part)))
}

/// One run of the checks.
struct Run<'a> {
    root: &'a Path,
    /// Directory for the times, and for the builds and output of background steps.
    dir: PathBuf,
    args: &'a Args,
    commit: Option<String>,
    /// Seconds of each step that has ended; `None` if it has failed. The lock also guards the file of times.
    ended: Mutex<BTreeMap<String, Option<u64>>>,
}

#[expect(
    clippy::disallowed_methods,
    reason = "how long a build takes is wall-clock time"
)]
impl<'a> Run<'a> {
    fn new(root: &'a Path, dir: PathBuf, args: &'a Args) -> Result<Self> {
        fs::create_dir_all(&dir)?;
        let commit = clean_commit(root);
        let ended = Mutex::default();
        ensure!(
            commit.is_some() || !args.resume,
            "--resume needs a commit without changes; commit them, or use --from"
        );
        Ok(Self {
            root,
            dir,
            args,
            commit,
            ended,
        })
    }

    fn all(&self, steps: &[Step]) -> Result<()> {
        let start = Instant::now();
        let part_ends = Vec::from_iter(parts(steps).map(|(first, _)| (first, OnceLock::new())));
        thread::scope(|scope| {
            for queue in Queue::ALL {
                let part_ends = &part_ends;
                scope.spawn(move || self.queue(queue, steps, part_ends));
            }
        });
        self.report(steps);
        let ended = self.ended();
        let failed = ended.iter().filter(|(_, seconds)| seconds.is_none());
        let failed: Vec<_> = failed.map(|(name, _)| name.as_str()).collect();
        for name in &failed {
            let output = fs::read(self.dir.join(format!("{name}.log"))).unwrap_or_default();
            for cause in causes::of(&String::from_utf8_lossy(&output)) {
                println!("{name}: {cause}");
            }
        }
        let failed = failed.join(" ");
        ensure!(
            failed.is_empty(),
            "failed: {failed}; repeat with `cargo xtask ci {failed}`, and continue with --resume"
        );
        println!(
            "==> {} steps passed; this run took {} s",
            ended.len(),
            start.elapsed().as_secs()
        );
        Ok(())
    }

    /// Runs the parts of one queue, and announces the end of each in `part_ends`.
    fn queue(&self, queue: Queue, steps: &[Step], part_ends: &[(&Step, OnceLock<()>)]) {
        let ours = parts(steps).zip(part_ends);
        for ((first, part), (_, end)) in ours.filter(|((first, _), _)| first.queue == queue) {
            let awaited = part_ends
                .iter()
                .filter(|(other, _)| Some(other.part) == first.after);
            for (_, other_end) in awaited {
                other_end.wait();
            }
            self.part(part);
            end.get_or_init(|| ());
        }
    }

    fn part(&self, steps: &[Step]) {
        for step in steps {
            if !self.args.keep_going && self.ended().values().any(Option::is_none) {
                return;
            }
            let seconds = self.step(step);
            if let Err(error) = &seconds {
                println!("==> {}: FAILED: {error:#}", step.name);
            }
            self.ended().insert(step.name.clone(), seconds.ok());
        }
    }

    /// Runs a step unless it can be skipped, and returns its seconds. In the background these are seconds of processor
    /// time, because the wall-clock time there depends on the foreground.
    fn step(&self, step: &Step) -> Result<u64> {
        if let Some(commit) = self.commit.as_ref().filter(|_| self.args.resume)
            && let Some(seconds) = self.with_times(|times| times.passed_on(&step.name, commit))?
        {
            println!("==> {}: skipped, because it has run on {commit}", step.name);
            return Ok(seconds);
        }
        self.with_times(|times| times.remove(&step.name))?;
        println!("==> {}: cargo {}", step.name, step.command);
        let start = Instant::now();
        let cpu = self.execute(step)?;
        let wall = start.elapsed().as_secs();
        println!("==> {}: passed in {wall} s, with {cpu} s of CPU", step.name);
        let seconds = match step.queue {
            Queue::Foreground | Queue::Drills => wall,
            Queue::Background => cpu,
        };
        let commit = clean_commit(self.root).filter(|commit| Some(commit) == self.commit.as_ref());
        self.with_times(|times| times.insert(&step.name, seconds, commit))?;
        Ok(seconds)
    }

    /// Runs a step, and returns its seconds of processor time.
    fn execute(&self, step: &Step) -> Result<u64> {
        let [log, cpu] = ["log", "cpu"].map(|end| self.dir.join(format!("{}.{end}", step.name)));
        let mut shell = Command::new("sh");
        shell.args(["-c", MEASURE]).arg(&cpu).current_dir(self.root);
        if step.queue == Queue::Foreground {
            shell.stdout(Stdio::piped());
        } else {
            let output = File::create(&log)?;
            shell.stdout(output.try_clone()?).stderr(output);
        }
        if step.queue == Queue::Background {
            shell.args(["nice", "-n", "19"]);
        }
        match step.mode {
            Mode::Plain | Mode::Optimised => &mut shell,
            Mode::Lint => shell
                .env("CARGO_TARGET_DIR", &self.dir)
                .env("CARGO_INCREMENTAL", "0"),
            Mode::Bench => shell.env("RIVVEN_SWEEPS", "1"),
            Mode::Sweep => shell
                .env("RIVVEN_SWEEPS", "1")
                .env("PROPTEST_RNG_SEED", UNIX_EPOCH.elapsed()?.as_secs().to_string()),
        };
        if step.command.starts_with("doc ") {
            shell.env("RUSTDOCFLAGS", "--deny warnings");
        }
        let mut child = shell.arg("cargo").args(step.command.split(' ')).spawn()?;
        let copy = child
            .stdout
            .take()
            .map(|output| causes::copy(output, &log))
            .transpose()?;
        let status = child.wait()?;
        // A process that the step has left behind may keep the output open.
        drop(copy.map(|copied| copied.recv_timeout(Duration::from_secs(1))));
        if !status.success() && step.queue != Queue::Foreground {
            print!("{}", String::from_utf8_lossy(&fs::read(log)?));
        }
        ensure!(status.success(), "{status}");
        Ok(times::processor_seconds(&fs::read_to_string(cpu)?))
    }

    /// Reads the times of this clone, lets `change` change them, and writes them.
    fn with_times<T>(&self, change: impl FnOnce(&mut Times) -> T) -> Result<T> {
        let _lock = self.ended();
        let path = self.dir.join("times");
        let mut times = Times::read(&path);
        let result = change(&mut times);
        times.write(&path)?;
        Ok(result)
    }

    fn report(&self, steps: &[Step]) {
        let usual = Times::read(&self.root.join(USUAL_TIMES));
        let ended = self.ended();
        for (first, part) in parts(steps) {
            let total: u64 = part.iter().filter_map(|step| *ended.get(&step.name)?).sum();
            let (unit, limit) = match first.queue {
                Queue::Foreground | Queue::Drills => ("s", PART_SECONDS),
                Queue::Background => ("s of CPU", 2 * PART_SECONDS),
            };
            let remark = if total > limit {
                "  TOO LONG for one part"
            } else {
                ""
            };
            println!("{:<28}{total:>6} {unit}{remark}", first.part);
            for Step { name, .. } in part {
                match ended.get(name) {
                    Some(Some(seconds)) => {
                        println!(
                            "    {name:<24}{seconds:>6} {unit}{}",
                            usual.remark(name, *seconds)
                        )
                    }
                    Some(None) => println!("    {name:<24}  FAILED"),
                    None => println!("    {name:<24} not run"),
                }
            }
        }
    }

    fn ended(&self) -> MutexGuard<'_, BTreeMap<String, Option<u64>>> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Commit of the files at `root`; `None` if they differ from it, or are in no repository.
pub(crate) fn clean_commit(root: &Path) -> Option<String> {
    let git = |words: &str| {
        let output = Command::new("git")
            .args(words.split(' '))
            .current_dir(root)
            .output()
            .ok()?;
        String::from_utf8(output.stdout)
            .ok()
            .filter(|_| output.status.success())
    };
    git("--no-optional-locks status --porcelain").filter(String::is_empty)?;
    Some(git("rev-parse --short=12 HEAD")?.trim().to_owned())
}

#[cfg(test)]
mod tests;
