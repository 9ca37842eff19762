//! File with the key ring in the data directory. Lets a cluster gossip at once after all nodes restart.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_crypto::Sha256;
use rivven_types::{explain, internal::ShellCommand};
use zeroize::Zeroizing;

use crate::{
    datagram::KeyRing,
    secret_file::{self, ReadError},
};

/// Extension of the file with the SHA-256 of the ring's file, whose own format release 0.1.5 must be able to read.
const CHECKSUM_EXTENSION: &str = "sha256";

/// Error of the key ring file. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyFileError {
    /// The file cannot be read or written. Check owner, mode and free space of the directory.
    Io {
        /// Path of the file.
        path: PathBuf,
        /// Operating system error.
        source: io::Error,
    },
    /// The disk is full. Make room and start again.
    Full {
        /// Path of the file.
        path: PathBuf,
        /// Operating system error.
        source: io::Error,
    },
    /// The file is readable by other users. Restrict its mode, and rotate the keys.
    Exposed {
        /// Path of the file.
        path: PathBuf,
    },
    /// The file is malformed, or was written by a later release. Remove it: the node gets the keys from a
    /// peer.
    Malformed {
        /// Path of the file.
        path: PathBuf,
    },
}

explain! {
    impl KeyFileError -> &'static str {
        Self::Io { path, source } =>
            GOSSIP_KEYS_IO("cannot read or write the gossip keys {}: {source}", path.display())
            remedy("check its owner and mode"),
        Self::Full { path, .. } =>
            DISK_FULL("the disk is full, the gossip keys {} cannot be written", path.display())
            remedy("make room there"),
        Self::Exposed { path } => GOSSIP_KEYS_EXPOSED("the gossip keys {} can be read by others", path.display())
            remedy("run `{}`", ShellCommand::new("chmod 600").operand(path.display())),
        Self::Malformed { path } =>
            GOSSIP_KEYS_MALFORMED("{} holds no gossip keys of this release", path.display())
            remedy("remove it, and the node gets them from a peer"),
    }
}

/// Reads the ring in `path`; `None` if the file does not exist. Rewrites the file before its keys are used:
/// an earlier process may have failed to sync it, and a power cut would then lose the keys.
pub(super) fn read(path: &Path) -> Result<Option<KeyRing>, KeyFileError> {
    let path_buf = || path.to_path_buf();
    match secret_file::read_own_secret(path) {
        Ok(text) => match KeyRing::from_text(&text) {
            Ok(ring) if matches_checksum(path, &text) => write(path, &ring).map(|()| Some(ring)),
            Ok(_) | Err(_) => Err(KeyFileError::Malformed { path: path_buf() }),
        },
        Err(ReadError::Io(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(ReadError::Io(error)) if rivven_disk::is_unreadable(&error) => {
            Err(KeyFileError::Malformed { path: path_buf() })
        }
        Err(ReadError::Io(source)) => Err(KeyFileError::Io {
            path: path_buf(),
            source,
        }),
        Err(ReadError::Exposed) => Err(KeyFileError::Exposed { path: path_buf() }),
        Err(ReadError::TooLong | ReadError::NotText) => Err(KeyFileError::Malformed { path: path_buf() }),
    }
}

/// Returns `false` if the checksum beside the file is that of another text: a flipped bit can turn a key into another
/// one.
fn matches_checksum(path: &Path, text: &str) -> bool {
    let stored = secret_file::FileMode::Public.read(&path.with_extension(CHECKSUM_EXTENSION));
    stored.ok().is_none_or(|stored| stored == checksum(text))
}

fn checksum(text: &str) -> Zeroizing<String> {
    let mut digest = Sha256::default();
    digest.update(text.as_bytes());
    secret_file::to_hex(&digest.finish())
}

/// Replaces the file atomically and durably. It has no checksum meanwhile.
pub(super) fn write(path: &Path, ring: &KeyRing) -> Result<(), KeyFileError> {
    let text = ring.to_text();
    let sum = path.with_extension(CHECKSUM_EXTENSION);
    let write = || {
        rivven_disk::remove(&sum)?;
        path.parent()
            .filter(|dir| rivven_disk::is_dir(dir))
            .map_or(Ok(()), rivven_disk::renew_names)?;
        secret_file::FileMode::Secret.replace(path, &text)?;
        secret_file::FileMode::Secret.replace(&sum, &checksum(&text))
    };
    write().map_err(|source| {
        let path = path.to_path_buf();
        if rivven_disk::is_full(&source) {
            return KeyFileError::Full { path, source };
        }
        KeyFileError::Io { path, source }
    })
}
