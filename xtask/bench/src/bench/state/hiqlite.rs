//! Builds and runs `xtask/hiqlite`.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use xtask_support::program;

use super::cluster::LIMIT;

/// `None` if it does not build here.
pub(super) fn build(root: &Path) -> Option<PathBuf> {
    let target = program::target_directory(root).ok()?.join("hiqlite");
    println!("building hiqlite in the version of xtask/hiqlite/Cargo.toml, which takes minutes ...");
    let mut cargo = std::process::Command::new("cargo");
    cargo
        .args(["build", "--quiet", "--release", "--target-dir"])
        .arg(&target);
    let is_built = cargo
        .current_dir(root.join("xtask/hiqlite"))
        .status()
        .is_ok_and(|status| status.success());
    if !is_built {
        println!("hiqlite does not build here, and is left out");
    }
    is_built.then(|| target.join("release/hiqlite-peer"))
}

/// Inserts per second with a synced log, and with the default, which does not wait for the sync.
pub(super) async fn measure(program: &Path, clients: usize, duration: Duration) -> Result<[f64; 2]> {
    let mut rates = [0.0; 2];
    for (rate, sync) in rates.iter_mut().zip(["synced", "unsynced"]) {
        let dir = tempfile::tempdir()?;
        let mut command = tokio::process::Command::new(program);
        command
            .arg(dir.path())
            .args([sync, &clients.to_string(), &duration.as_millis().to_string()]);
        let output = tokio::time::timeout(LIMIT, command.kill_on_drop(true).output()).await??;
        let printed = String::from_utf8_lossy(&output.stdout).trim().parse();
        *rate = printed.with_context(|| format!("hiqlite: {}", String::from_utf8_lossy(&output.stderr)))?;
    }
    Ok(rates)
}
