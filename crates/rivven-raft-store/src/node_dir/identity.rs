//! `identity.json`: owner of a data directory. `identity.copy` has the same content, and replaces it after a damage.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId};
use serde::{Deserialize, Serialize};

use super::error::{IDENTITY_VERSION, NodeDirError};

/// Upper limit for the size of `identity.json`; a normal file has about 250 bytes.
const MAX_IDENTITY_BYTES: u64 = 64 * 1024;

/// Number of starts that are skipped if only the copy is left: earlier releases count theirs without it, and a boot
/// epoch must never be used twice.
const SKIPPED_EPOCHS: u64 = 1024;

/// Origin of an identity that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    File,
    /// The file, whose last writer was a release without the copy.
    EarlierRelease,
    Copy,
}

/// Content of `identity.json`.
pub(super) struct Identity {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) instance: InstanceId,
    pub(super) boot_epoch: BootEpoch,
    pub(super) has_log: bool,
}

/// JSON form of [`Identity`]. Ids are text, as in logs and errors, so that operators can compare them.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityFile {
    version: u32,
    cluster: String,
    node: NodeId,
    instance: String,
    boot_epoch: u64,
    has_log: bool,
    /// CRC32C of the other fields, because JSON does not detect changed digits. A boot epoch that has lost a digit
    /// would let old connections supersede new ones.
    crc32c: String,
}

impl IdentityFile {
    fn checksum(&self) -> String {
        let Self {
            version,
            cluster,
            node,
            instance,
            boot_epoch,
            has_log,
            crc32c: _,
        } = self;
        let text = format!("{version} {cluster} {node} {instance} {boot_epoch} {has_log}");
        format!("{:08x}", crc32c::crc32c(text.as_bytes()))
    }
}

/// Field that all versions have.
#[derive(Deserialize)]
struct VersionOnly {
    version: u64,
}

impl Identity {
    /// Reads the file at `path`, or its copy if it is damaged or missing.
    pub(super) fn read(path: &Path) -> Result<Option<(Self, Source)>, NodeDirError> {
        let copy = Self::read_one(&copy_path(path)).ok().flatten();
        match (Self::read_one(path), copy) {
            // The copy is written first, so it is never behind a file of this release.
            (Ok(Some(file)), Some(copy)) if copy.boot_epoch < file.boot_epoch => {
                Ok(Some((file, Source::EarlierRelease)))
            }
            (Ok(Some(file)), _) => Ok(Some((file, Source::File))),
            (Err(error @ NodeDirError::NotReadable { .. }), _) => Err(error),
            // Also for an unknown version, which a flipped bit can cause: a newer release changes both files.
            (_, Some(mut copy)) => {
                tracing::warn!(path = %path.display(), "the identity is damaged or missing; its copy is used");
                copy.boot_epoch = BootEpoch(copy.boot_epoch.0.saturating_add(SKIPPED_EPOCHS));
                Ok(Some((copy, Source::Copy)))
            }
            (lost, None) => lost.map(|_| None),
        }
    }

    fn read_one(path: &Path) -> Result<Option<Self>, NodeDirError> {
        match rivven_disk::read(path, MAX_IDENTITY_BYTES) {
            Ok(text) => Self::parse(&text, path).map(Some),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) if rivven_disk::is_unreadable(&error) => Err(NodeDirError::IdentityDamaged {
                path: path.to_path_buf(),
                reason: error.to_string(),
            }),
            Err(source) => {
                let path = path.to_path_buf();
                Err(NodeDirError::NotReadable { path, source })
            }
        }
    }

    pub(super) fn parse(text: &[u8], path: &Path) -> Result<Self, NodeDirError> {
        let damaged = |reason: String| {
            let path = path.to_path_buf();
            NodeDirError::IdentityDamaged { path, reason }
        };
        let found = serde_json::from_slice::<VersionOnly>(text)
            .map_err(|error| damaged(error.to_string()))?
            .version;
        if found > u64::from(IDENTITY_VERSION) {
            let path = path.to_path_buf();
            return Err(NodeDirError::NewerFormat { path, found });
        }
        let file: IdentityFile = serde_json::from_slice(text).map_err(|error| damaged(error.to_string()))?;
        if file.crc32c != file.checksum() {
            return Err(damaged("its checksum does not match".into()));
        }
        let id = |error: rivven_types::ParseIdError| damaged(error.to_string());
        Ok(Self {
            cluster: file.cluster.parse().map_err(id)?,
            node: file.node,
            instance: file.instance.parse().map_err(id)?,
            boot_epoch: BootEpoch(file.boot_epoch),
            has_log: file.has_log,
        })
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let mut file = IdentityFile {
            version: IDENTITY_VERSION,
            cluster: self.cluster.to_string(),
            node: self.node,
            instance: self.instance.to_string(),
            boot_epoch: self.boot_epoch.0,
            has_log: self.has_log,
            crc32c: String::new(),
        };
        file.crc32c = file.checksum();
        let text = serde_json::to_vec_pretty(&file)?;
        rivven_disk::replace(&copy_path(path), &text, 0o600)?;
        rivven_disk::replace(path, &text, 0o600)
    }
}

fn copy_path(path: &Path) -> PathBuf {
    path.with_extension("copy")
}
