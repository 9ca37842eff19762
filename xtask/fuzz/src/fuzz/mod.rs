//! `cargo xtask fuzz`: coverage-guided fuzzing of the code that reads bytes from the network, a disk, a backup or a user.
//!
//! libFuzzer mutates the valid input of a target and its [`corpus`], and keeps each input that reaches new code. An input
//! fails if it causes a panic, a hang or an allocation above 64 MiB, or violates a property of the target.
//!
//! libFuzzer needs a C++ compiler, so its program is a package outside the workspace. `--replay` feeds the
//! corpus without it, for every change. To add a target, add a variant to [`TargetName`], and run this command for it with `--save`.

mod corpus;
mod libfuzzer;
mod targets;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use data_encoding::HEXLOWER;

use self::{libfuzzer::LibFuzzer, targets::TargetName};

/// Targets and duration of the fuzzing.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Targets to fuzz. Default: all, one after the other.
    #[arg(value_name = "TARGET")]
    targets: Vec<TargetName>,
    /// Duration for each target, in seconds. Use 600 before a release. Targets with files are many times faster if TMPDIR
    /// is in memory.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Seed of the mutations.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    seed: u32,
    /// Replace the corpus of each target in xtask/libfuzzer/corpus by a small sample of the inputs of this run.
    #[arg(long)]
    save: bool,
    /// Do not fuzz, but feed each target its valid input and its corpus. Needs no C++ compiler.
    #[arg(long, conflicts_with = "save")]
    replay: bool,
    /// Replay only this file, such as an input that has failed.
    #[arg(long, value_name = "FILE", requires_all = ["replay", "targets"])]
    input: Option<PathBuf>,
}

/// Fuzzes the targets. Returns `false` if an input has failed.
pub(crate) fn main(root: &Path, args: &Args) -> Result<bool> {
    let targets = match &args.targets[..] {
        [] => TargetName::value_variants(),
        named => named,
    };
    let fuzzer = (!args.replay).then(|| LibFuzzer::build(root)).transpose()?;
    let mut has_passed = true;
    for &target in targets {
        let result = match &fuzzer {
            Some(fuzzer) => fuzz(root, fuzzer, target, args),
            None => replay(root, target, args.input.as_deref()),
        };
        has_passed &= result.is_ok();
        match result {
            Ok(summary) => println!("ok    {:<14} {summary}", name(target)),
            Err(error) => println!("FAIL  {:<14} {error:#}", name(target)),
        }
    }
    Ok(has_passed)
}

/// Feeds one target the content of `file`, or else its valid input and its corpus. Returns a summary.
fn replay(root: &Path, target: TargetName, file: Option<&Path>) -> Result<String> {
    let name = name(target);
    let mut target = target.start()?;
    let inputs = match file {
        Some(file) => vec![fs::read(file).with_context(|| format!("cannot read {}", file.display()))?],
        None => {
            let saved = corpus::read(root, &name)?;
            ensure!(
                !saved.is_empty(),
                "there is no corpus; run `cargo xtask fuzz {name} --save`"
            );
            [target.corpus(), saved].concat()
        }
    };
    for input in &inputs {
        ensure!(
            target.feed(input),
            "this input violates a property: {}",
            HEXLOWER.encode(input)
        );
    }
    Ok(format!("{} inputs", inputs.len()))
}

/// Fuzzes one target, and returns a summary.
fn fuzz(root: &Path, fuzzer: &LibFuzzer, target: TargetName, args: &Args) -> Result<String> {
    let name = name(target);
    let found = tempfile::tempdir()?;
    let valid = tempfile::tempdir()?;
    for (number, input) in corpus::read(root, &name)?.iter().enumerate() {
        fs::write(found.path().join(number.to_string()), input)?;
    }
    let progress = fuzzer.fuzz(&name, args.seconds, args.seed, found.path(), valid.path())?;
    let summary = format!("{} s  {progress}", args.seconds);
    if !args.save {
        return Ok(summary);
    }
    let fewest = tempfile::tempdir()?;
    fuzzer.minimise(&name, found.path(), fewest.path())?;
    // Some targets draw new keys in each process. An input that was signed or sealed in another one is a forgery to them.
    let mut inputs = Vec::from_iter(&read_inputs(fewest.path())? - &read_inputs(valid.path())?);
    let mut with_other_keys = target.start()?;
    inputs.retain(|input| with_other_keys.feed(input));
    Ok(format!(
        "{summary}; saved {}",
        corpus::write(root, &name, inputs)?
    ))
}

fn read_inputs(dir: &Path) -> Result<BTreeSet<Vec<u8>>> {
    fs::read_dir(dir)?
        .map(|entry| Ok(fs::read(entry?.path())?))
        .collect()
}

fn name(target: TargetName) -> String {
    let value = target.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}
