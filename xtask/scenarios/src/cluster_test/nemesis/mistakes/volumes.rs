//! Directories of the nodes, and their copies.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use operator_scenarios::Volume;
use tempfile::TempDir;

const FIRST_SEGMENT: &str = "0-0/00000000000000000000-00000000000000000000.log";

/// Directory that no node starts with. It is on the disk that it came from, and is deleted on drop.
#[derive(Debug)]
pub(super) struct Aside(TempDir);

impl Aside {
    /// Copies the directory of a stopped or suspended node.
    pub(super) fn copy_of(dir: &Path) -> Result<Self> {
        let aside = Self::beside(dir)?;
        copy(dir, aside.0.path())?;
        Ok(aside)
    }

    /// Moves a directory away, and creates an empty one. A node that runs keeps the files that it has open.
    pub(super) fn taken_from(dir: &Path) -> Result<Self> {
        let aside = Self::beside(dir)?;
        if dir.exists() {
            fs::rename(dir, aside.0.path())?;
        }
        fs::create_dir(dir)?;
        Ok(aside)
    }

    pub(super) fn copy_to(&self, dir: &Path) -> Result<()> {
        copy(self.0.path(), dir)
    }

    pub(super) fn equals(&self, dir: &Path) -> Result<bool> {
        let mut diff = Command::new("diff");
        diff.arg("-rq").arg(self.0.path()).arg(dir).stdout(Stdio::null());
        Ok(diff.status()?.success())
    }

    fn beside(dir: &Path) -> Result<Self> {
        Ok(Self(TempDir::new_in(dir.parent().context("it is on no disk")?)?))
    }
}

/// Copies the content of a directory, with its mode, to another one.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    let mut cp = Command::new("cp");
    cp.args(["-a", "--no-target-directory"]).arg(from).arg(to);
    ensure!(cp.status()?.success(), "cannot copy {}", from.display());
    Ok(())
}

/// The Raft log or the oldest segment of a partition, and a file of metadata that `choice` selects, if it exists.
pub(super) fn files_to_damage(dir: &Path, volume: Volume, choice: u64) -> Result<Vec<PathBuf>> {
    let (log, metadata) = match volume {
        Volume::Data => ("log.redb", ["identity.json", "founding.json", "holdings"]),
        Volume::Store => (FIRST_SEGMENT, ["0-0/state", "0-0/checkpoint", "owner.json"]),
    };
    let chosen = metadata.get(usize::try_from(choice % metadata.len() as u64)?);
    let chosen = chosen.map(|name| dir.join(name)).filter(|file| file.exists());
    Ok(chosen.into_iter().chain([dir.join(log)]).collect())
}
