//! [`Layout`]: names the files in a backup directory, and reads and writes the two kinds of metadata file. A manifest
//! describes one backup. The file `heads` records the offset in each partition at which the next backup continues.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use rivven_cluster::{
    disk,
    identity::{Authorities, NodeIdentity},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    error::ArchiveError,
    manifest::{FORMAT, Manifest, SavedFile, SavedPartition},
    signature::{Signed, require, sign_json},
};

/// Records are not encrypted, so only the owner may read the files.
pub(super) const MODE: u32 = 0o600;

const HEADS: &str = "heads";

/// Maximum size, in bytes, of a metadata file of a backup directory: a manifest, or the progress file `heads`.
const MAX_BYTES: u64 = 1 << 30;

#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(crate) root: PathBuf,
    /// If set, a manifest is read only if a node or an operator under these authorities has signed it.
    pub(crate) authorities: Option<Authorities>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ManifestName {
    pub(crate) number: u64,
    pub(crate) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Complete,
    /// Backup in which some topics could not be saved.
    Incomplete,
    /// Backup that holds records which the cluster has since lost. Such a backup is never deleted automatically.
    OtherHistory,
}

impl Kind {
    const fn suffix(self) -> &'static str {
        match self {
            Self::Complete => ".manifest",
            Self::Incomplete => ".incomplete.manifest",
            Self::OtherHistory => ".other-history.manifest",
        }
    }
}

/// Content of the file `heads`: the position in each partition at which the next backup continues. After an interrupted
/// backup, these positions are ahead of the last manifest.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Heads {
    pub(super) cluster_id: String,
    /// Number of the last manifest that was written, or 0 if there is none. With this number, a reader can detect that
    /// the newest manifest has been deleted.
    pub(super) last_backup: u64,
    /// Records that are saved and synced so far, by topic id and partition.
    pub(super) topics: BTreeMap<u64, BTreeMap<u32, SavedPartition>>,
}

impl Heads {
    /// Size of the files for which `counts` holds.
    pub(super) fn bytes(&self, counts: impl Fn(&SavedFile) -> bool) -> u64 {
        let partitions = self.topics.values().flat_map(BTreeMap::values);
        let files = partitions.flat_map(|partition| &partition.files);
        let sizes = files.filter(|file| counts(file)).map(|file| file.bytes);
        sizes.fold(0, u64::saturating_add)
    }
}

impl Layout {
    pub(crate) fn of(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            authorities: None,
        }
    }

    pub(super) fn batches_dir(&self) -> PathBuf {
        self.root.join("batches")
    }

    pub(crate) fn file_path(&self, file: &SavedFile) -> PathBuf {
        self.batches_dir().join(file.name())
    }

    pub(super) fn manifest_path(&self, name: ManifestName) -> PathBuf {
        self.root
            .join(format!("{:06}{}", name.number, name.kind.suffix()))
    }

    /// Manifests that exist, the oldest first.
    pub(crate) fn manifests(&self) -> Result<Vec<ManifestName>, ArchiveError> {
        let mut found = Vec::new();
        for file in disk::names(&self.root).map_err(ArchiveError::io(&self.root))? {
            for kind in [Kind::Complete, Kind::Incomplete, Kind::OtherHistory] {
                let number = file
                    .strip_suffix(kind.suffix())
                    .and_then(|number| number.parse().ok());
                let name = number.map(|number| ManifestName { number, kind });
                found.extend(name.filter(|name| self.manifest_path(*name).ends_with(&file)));
            }
        }
        found.sort();
        Ok(found)
    }

    /// Returns the names of the manifests that should exist. Fails if the directory has no backup.
    ///
    /// The result includes the most recently written manifest even if its file is missing. Otherwise an older backup
    /// would be mistaken for the newest.
    pub(crate) fn expected_manifests(&self) -> Result<Vec<ManifestName>, ArchiveError> {
        let number = self
            .heads(None)
            .ok()
            .flatten()
            .map_or(0, |(heads, _)| heads.last_backup);
        let mut names = match disk::is_dir(&self.root) {
            true => self.manifests()?,
            false => Vec::new(),
        };
        if names.last().map_or(0, |last| last.number) < number {
            names.push(ManifestName {
                number,
                kind: Kind::Complete,
            });
        }
        match names.is_empty() {
            true => Err(self.has_no_backup()),
            false => Ok(names),
        }
    }

    /// Builds the error for a directory without backups. If a subdirectory has backups, the message names that
    /// subdirectory, because scheduled backups go into a subdirectory of `backup.dir`.
    fn has_no_backup(&self) -> ArchiveError {
        let names = disk::names(&self.root).unwrap_or_default();
        let mut below = names.iter().map(|name| self.root.join(name));
        let hint = below
            .find(|dir| disk::exists(&dir.join(HEADS)).unwrap_or(false))
            .map(|dir| format!(", but see {}", dir.display()));
        ArchiveError::not_found(
            &self.root,
            format!("finished backup of records{}", hint.unwrap_or_default()),
        )
    }

    pub(crate) fn manifest(&self, name: ManifestName) -> Result<Manifest, ArchiveError> {
        let authorities = self.authorities.as_ref();
        let (manifest, signed) = self.signed_manifest(name, authorities)?;
        if let Some(authorities) = authorities {
            require(
                signed.as_ref(),
                &manifest.cluster_id,
                authorities,
                &self.manifest_path(name),
            )?;
        }
        Ok(manifest)
    }

    /// Reads a manifest with its signature, whoever has signed it.
    pub(super) fn signed_manifest(
        &self,
        name: ManifestName,
        authorities: Option<&Authorities>,
    ) -> Result<(Manifest, Option<Signed>), ArchiveError> {
        let path = self.manifest_path(name);
        load(&path, authorities)?.ok_or_else(|| ArchiveError::damaged(&path, "the file is missing"))
    }

    pub(super) fn heads(
        &self,
        authorities: Option<&Authorities>,
    ) -> Result<Option<(Heads, Option<Signed>)>, ArchiveError> {
        load(&self.root.join(HEADS), authorities)
    }

    pub(super) fn store_manifest(
        &self,
        name: ManifestName,
        manifest: &Manifest,
        signer: Option<&NodeIdentity>,
    ) -> Result<(), ArchiveError> {
        store(&self.manifest_path(name), manifest, signer)
    }

    pub(super) fn store_heads(
        &self,
        heads: &Heads,
        signer: Option<&NodeIdentity>,
    ) -> Result<(), ArchiveError> {
        store(&self.root.join(HEADS), heads, signer)
    }

    /// Whether `file` exists, and is not shorter than its backup has left it.
    pub(crate) fn is_whole(&self, file: &SavedFile) -> bool {
        let size = disk::File::open(&self.file_path(file)).and_then(|file| file.size());
        size.is_ok_and(|size| size >= file.bytes)
    }
}

/// Builds the two lines that precede the JSON in a manifest or in the file `heads`. The first line names the format,
/// and the second line holds the checksum of `json`.
fn header(json: &[u8]) -> String {
    format!("{FORMAT}{:08x}\n", crc32c::crc32c(json))
}

fn store(path: &Path, content: &impl Serialize, signer: Option<&NodeIdentity>) -> Result<(), ArchiveError> {
    let write = || {
        let json = sign_json(serde_json::to_vec(content)?, signer);
        let bytes = [header(&json).as_bytes(), &json].concat();
        if bytes.len() as u64 > MAX_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        disk::replace(path, &bytes, MODE)
    };
    write().map_err(ArchiveError::io(path))
}

/// Reads a manifest or heads file. Returns `None` if the file does not exist.
fn load<T: DeserializeOwned>(
    path: &Path,
    authorities: Option<&Authorities>,
) -> Result<Option<(T, Option<Signed>)>, ArchiveError> {
    let bytes = match disk::read(path, MAX_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(ArchiveError::io(path))?,
    };
    if !bytes.starts_with(FORMAT.as_bytes()) {
        return Err(ArchiveError::damaged(
            path,
            "its first line is wrong, unless a later release has written it",
        ));
    }
    let parts = bytes.split_at_checked(header(&[]).len());
    let (_, json) = parts
        .filter(|(found, json)| *found == header(json).as_bytes())
        .ok_or_else(|| ArchiveError::damaged(path, "it has a wrong checksum"))?;
    let content = serde_json::from_slice(json).map_err(|_| ArchiveError::damaged(path, "it is malformed"))?;
    let signed = Signed::in_json(json, authorities).map_err(ArchiveError::not_authentic(path))?;
    Ok(Some((content, signed)))
}
