//! Builds and runs the program in `xtask/libfuzzer`.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use xtask_support::program;

/// Flags that make the stable compiler count the edges that run, and report the operands of comparisons.
const COVERAGE_FLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=3 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Maximum length of an input, in bytes: longer than every datagram.
const MAX_INPUT_BYTES: usize = 4_096;

/// Time after which one input counts as a hang, in seconds.
const INPUT_LIMIT_S: u64 = 60;

/// Built program.
pub(super) struct LibFuzzer {
    program: PathBuf,
    /// Directory with the log of each target, and with the inputs that have failed.
    results: PathBuf,
}

impl LibFuzzer {
    pub(super) fn build(root: &Path) -> Result<Self> {
        let package = root.join("xtask/libfuzzer");
        let target = program::target_directory(root)?.join("libfuzzer");
        fs::copy(root.join("Cargo.lock"), package.join("Cargo.lock"))?;
        let host = Command::new("rustc").args(["--print", "host-tuple"]).output();
        let host = String::from_utf8(host.context("cannot run rustc; is it in PATH?")?.stdout)?;
        // With `--target`, the flags do not apply to build scripts and macros, which could not be linked with them.
        let status = Command::new("cargo")
            .args(["build", "--quiet", "--target", host.trim(), "--target-dir"])
            .arg(&target)
            .env("RUSTFLAGS", COVERAGE_FLAGS)
            .current_dir(package)
            .status()
            .context("cannot run cargo; is it in PATH?")?;
        ensure!(
            status.success(),
            "xtask/libfuzzer does not build; it needs a C++ compiler"
        );
        let results = target.join("results");
        fs::create_dir_all(&results)?;
        Ok(Self {
            program: target.join(host.trim()).join("debug/libfuzzer"),
            results,
        })
    }

    /// Fuzzes `target`, beginning with its valid input and with the files in `found`, and adds to `found` each input that
    /// reaches new code. Writes the valid input to `valid`. Returns libFuzzer's last line of progress.
    pub(super) fn fuzz(
        &self,
        target: &str,
        seconds: u64,
        seed: u32,
        found: &Path,
        valid: &Path,
    ) -> Result<String> {
        let mut command = Command::new(&self.program);
        command
            .arg(format!("-max_total_time={seconds}"))
            .arg(format!("-seed={seed}"));
        command.args([found, valid]).env("FUZZ_VALID_INPUT", valid);
        let log = self.run(target, command, "log")?;
        let done = log.lines().rfind(|line| line.contains("DONE"));
        let words = done.context("libFuzzer has not finished")?.split_whitespace();
        Ok(Vec::from_iter(words).join(" "))
    }

    /// Copies to `fewest` as few inputs of `found` as reach the same code.
    pub(super) fn minimise(&self, target: &str, found: &Path, fewest: &Path) -> Result<()> {
        let mut command = Command::new(&self.program);
        command
            .args(["-set_cover_merge=1", "-use_counters=0"])
            .args([fewest, found]);
        self.run(target, command, "merge.log").map(drop)
    }

    /// Returns the output, which is also kept in a file with `extension`.
    fn run(&self, target: &str, mut command: Command, extension: &str) -> Result<String> {
        // libFuzzer ends the process without running destructors, so the targets cannot remove their files.
        let scratch = tempfile::tempdir()?;
        let log = self.results.join(format!("{target}.{extension}"));
        let status = command
            .arg(format!("-max_len={MAX_INPUT_BYTES}"))
            .arg(format!("-timeout={INPUT_LIMIT_S}"))
            .arg(format!(
                "-artifact_prefix={}-",
                self.results.join(target).display()
            ))
            .env("FUZZ_TARGET", target)
            .env("TMPDIR", scratch.path())
            .stderr(File::create(&log)?)
            .status()?;
        let text = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
        let input = text
            .split_once("Test unit written to ")
            .and_then(|(_, rest)| rest.lines().next());
        let again = input.map(|file| format!("; again: cargo xtask fuzz {target} --replay --input {file}"));
        ensure!(
            status.success(),
            "see {}{}",
            log.display(),
            again.unwrap_or_default()
        );
        Ok(text)
    }
}
