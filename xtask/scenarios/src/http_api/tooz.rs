//! `cargo xtask tooz`: the tests of the Python library tooz, over HTTPS against three nodes.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use xtask_support::{program, python::TOOZ};

const DRIVER: &str = "xtask/scenarios/src/http_api/tooz";

/// Packages that the tests import. They compare the driver with those of other servers.
const TEST_PACKAGES: [&str; 8] = [
    "pytest==9.2.0",
    "pytest-timeout==2.4.0",
    "testtools==2.9.2",
    "fixtures==4.3.2",
    "etcd3gw==2.8.0",
    "pymemcache==4.0.0",
    "redis==8.2.1",
    "sysv_ipc==1.2.0",
];

/// Fewest tests that must pass.
const MIN_PASSED: usize = 97;

/// One test admits only three drivers, by name.
const MAX_SKIPPED: usize = 1;

pub(crate) fn main(root: &Path) -> Result<()> {
    let python = install(root)?;
    let node = program::build(root, "rivven-node", None)?;
    let driver = root.join(DRIVER);
    let dir = tempfile::tempdir()?;
    let mut suite = Command::new("unshare");
    suite.args([
        "--map-root-user",
        "--mount",
        "--net",
        "--pid",
        "--fork",
        "--kill-child",
    ]);
    suite
        .arg("bash")
        .arg(driver.join("run.sh"))
        .current_dir(dir.path());
    suite
        .env("NODE", node)
        .env("PYTHON", python)
        .env("DRIVER", driver);
    let output = suite.stderr(Stdio::inherit()).output();
    let output = output.context("cannot run unshare; is it in PATH?")?;
    let shown = String::from_utf8_lossy(&output.stdout);
    print!("{shown}");
    ensure!(output.status.success(), "the suite of tooz has failed");
    judge(shown.lines().last().unwrap_or_default())
}

/// Installs the packages in a virtual environment below the target directory, and returns its Python.
fn install(root: &Path) -> Result<PathBuf> {
    let dir = program::target_directory(root)?.join("tooz-venv");
    let python = dir.join("bin/python");
    let listed = format!("{TOOZ}\n{}\n", TEST_PACKAGES.join("\n"));
    let installed = dir.join("installed.txt");
    if fs::read_to_string(&installed).is_ok_and(|text| text == listed) {
        return Ok(python);
    }
    let mut venv = Command::new("python3");
    let created = venv.args(["-m", "venv", "--clear"]).arg(&dir).status();
    let created = created.context("cannot run python3; is it in PATH?")?;
    ensure!(
        created.success(),
        "cannot create a virtual environment; is python3-venv installed?"
    );
    let mut pip = Command::new(&python);
    pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]);
    ensure!(
        pip.args(listed.lines()).status()?.success(),
        "pip cannot install {TOOZ}"
    );
    fs::write(installed, listed)?;
    Ok(python)
}

/// Checks the last line of pytest, such as `97 passed, 1 skipped in 31.2s`.
fn judge(summary: &str) -> Result<()> {
    let count = |outcome: &str| -> Option<usize> {
        let (before, _) = summary.split_once(outcome)?;
        before.split_whitespace().last()?.parse().ok()
    };
    let passed = count("passed").unwrap_or(0);
    let skipped = count("skipped").unwrap_or(0);
    ensure!(
        passed >= MIN_PASSED,
        "{passed} tests have passed, and at least {MIN_PASSED} must"
    );
    ensure!(
        skipped <= MAX_SKIPPED,
        "{skipped} tests were skipped, and at most {MAX_SKIPPED} may be"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_few_tests_and_too_many_skipped_ones_fail() {
        for (summary, passes) in [
            ("97 passed, 1 skipped, 3 warnings in 31.20s", true),
            ("98 passed in 31.20s", true),
            ("96 passed, 1 skipped in 31.20s", false),
            ("97 passed, 2 skipped in 31.20s", false),
            ("no tests ran in 0.01s", false),
        ] {
            assert_eq!(judge(summary).is_ok(), passes, "{summary}");
        }
    }
}
