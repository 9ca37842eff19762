//! Runs the linearizability checker in `xtask/porcupine` on the histories of the workload.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Context as _;
use xtask_support::program;

use super::history::Record;

/// Verdict of the checker on a history that has no legal order.
const ILLEGAL: &str = "is not linearizable";

/// Built checker.
#[derive(Debug)]
pub(super) struct Checker {
    program: PathBuf,
    /// File with the histories of the last run, which remains for inspection.
    histories: PathBuf,
}

impl Checker {
    pub(super) fn build(root: &Path) -> anyhow::Result<Self> {
        let target = program::target_directory(root)?.join("porcupine");
        let status = Command::new("cargo")
            .args(["build", "--quiet", "--locked", "--target-dir"])
            .arg(&target)
            .current_dir(root.join("xtask/porcupine"))
            .status()
            .context("cannot run cargo; is it in PATH?")?;
        anyhow::ensure!(status.success(), "xtask/porcupine does not build");
        Ok(Self {
            program: target.join("debug/porcupine"),
            histories: target.join("histories.jsonl"),
        })
    }

    /// Fails unless every history is linearizable.
    pub(super) fn check(&self, histories: &[Vec<Record>]) -> anyhow::Result<()> {
        let lines: Result<Vec<String>, _> = histories.iter().map(serde_json::to_string).collect();
        std::fs::write(&self.histories, lines?.join("\n"))?;
        let output = Command::new(&self.program).arg(&self.histories).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(output.status.success(), "porcupine: {}", said.trim());
        Ok(())
    }

    /// Fails unless the checker finds that `history` is not linearizable.
    pub(super) fn check_rejects(&self, history: Vec<Record>) -> anyhow::Result<()> {
        match self.check(&[history]) {
            Ok(()) => anyhow::bail!("porcupine accepts {}", self.histories.display()),
            Err(error) if error.to_string().contains(ILLEGAL) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
