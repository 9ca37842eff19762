//! Programs from conda-forge and Debian, unpacked into a directory without being installed.

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};

/// Debian's HAProxy, and the libraries that a minimal system lacks for it.
pub const HAPROXY: [&str; 4] = [
    "haproxy",
    "liblua5.3-0",
    "libopentracing-c-wrapper0",
    "libopentracing1",
];

/// Creates `dir` with the packages `conda`, and with the packages `debian` in its folder `debian`, unless it has them.
pub fn unpack(dir: &Path, conda: &[&str], debian: &[&str]) -> Result<()> {
    let complete = dir.join("complete");
    let names = [conda, debian].concat().join("\n");
    if fs::read_to_string(&complete).is_ok_and(|unpacked| unpacked == names) {
        return Ok(());
    }
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    if !conda.is_empty() {
        let mut micromamba = Command::new("micromamba");
        micromamba.args([
            "create",
            "--yes",
            "--quiet",
            "--channel",
            "conda-forge",
            "--prefix",
        ]);
        run(micromamba.arg(dir).args(conda))?;
    }
    let folder = dir.join("debian");
    fs::create_dir_all(&folder)?;
    let download = || {
        run(Command::new("apt-get")
            .arg("download")
            .args(debian)
            .current_dir(&folder))
    };
    if !debian.is_empty() && download().is_err() {
        // New systems have no list of packages.
        run(Command::new("apt-get").args(["update"]))?;
        download()?;
    }
    let files = fs::read_dir(&folder)?.flatten().map(|entry| entry.path());
    let packages: Vec<_> = files
        .filter(|path| path.extension().is_some_and(|end| end == "deb"))
        .collect();
    ensure!(
        packages.len() == debian.len(),
        "apt-get has not downloaded all of {debian:?}"
    );
    for package in packages {
        run(Command::new("dpkg-deb")
            .arg("--extract")
            .arg(package)
            .arg(&folder))?;
    }
    Ok(fs::write(complete, names)?)
}

fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .output()
        .with_context(|| format!("cannot run {program}; is it in PATH?"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} failed: {}", said.trim());
    Ok(())
}
