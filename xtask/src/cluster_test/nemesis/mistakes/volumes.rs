//! Directories of the nodes, and their copies.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};
use rivven_cluster::NodeId;

use super::{clients::writes_in, mistake::Volume, rules::WriteId};
use crate::cluster_test::hosts::Network;

const FIRST_SEGMENT: &str = "0-0/00000000000000000000-00000000000000000000.log";

/// Place of a directory on the disk of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slot {
    /// The path that the node uses.
    InUse,
    /// Wrong content that waits for the mistake.
    Prepared,
    /// The right directory, where the operator can find it.
    Findable,
    /// The right directory, which the operator believes to be gone.
    Mislaid,
}

/// Directories of all nodes.
pub(super) struct Volumes(Network);

impl Volumes {
    pub(super) const fn new(network: Network) -> Self {
        Self(network)
    }

    pub(super) fn path(&self, node: NodeId, volume: Volume, slot: Slot) -> Result<PathBuf> {
        let extension = match slot {
            Slot::InUse => "",
            Slot::Prepared => "prepared",
            Slot::Findable => "findable",
            Slot::Mislaid => "mislaid",
        };
        let host = self.0.host(&format!("node-{node}"))?;
        Ok(host.disk.path().join(volume.name()).with_extension(extension))
    }

    /// Moves a directory to another slot, whose content is deleted.
    pub(super) fn shift(&self, node: NodeId, volume: Volume, from: Slot, to: Slot) -> Result<()> {
        self.delete(node, volume, to)?;
        Ok(fs::rename(
            self.path(node, volume, from)?,
            self.path(node, volume, to)?,
        )?)
    }

    pub(super) fn delete(&self, node: NodeId, volume: Volume, slot: Slot) -> Result<()> {
        let path = self.path(node, volume, slot)?;
        if path.exists() {
            fs::remove_dir_all(path)?;
        }
        Ok(())
    }

    /// Copies the directory of a stopped or suspended node.
    pub(super) fn copy(&self, node: NodeId, volume: Volume, to: &Path) -> Result<()> {
        let from = self.path(node, volume, Slot::InUse)?;
        let status = Command::new("cp").arg("-a").arg(&from).arg(to).status()?;
        ensure!(status.success(), "cannot copy {}", from.display());
        Ok(())
    }

    /// Records in those files of a store that can be read whole.
    pub(super) fn records(&self, node: NodeId, slot: Slot) -> Result<BTreeSet<WriteId>> {
        let files = files(&self.path(node, Volume::Store, slot)?);
        Ok(files
            .iter()
            .flat_map(fs::read)
            .flat_map(|bytes| writes_in(&bytes))
            .collect())
    }

    /// The Raft log or the oldest segment of a partition, and a file of metadata that `choice` selects, if it exists.
    pub(super) fn files_to_damage(&self, node: NodeId, volume: Volume, choice: u64) -> Result<Vec<PathBuf>> {
        let dir = self.path(node, volume, Slot::InUse)?;
        let (log, metadata) = match volume {
            Volume::Data => ("log.redb", ["identity.json", "founding.json", "holdings"]),
            Volume::Store => (FIRST_SEGMENT, ["0-0/state", "0-0/checkpoint", "owner.json"]),
        };
        let chosen = metadata.get(usize::try_from(choice % metadata.len() as u64)?);
        let chosen = chosen.map(|name| dir.join(name)).filter(|file| file.exists());
        Ok(chosen.into_iter().chain([dir.join(log)]).collect())
    }
}

/// Files below `dir`, sorted; none if it is missing.
fn files(dir: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                [path].into()
            }
        })
        .collect()
}
