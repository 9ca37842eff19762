//! Persistent secrets of a QUIC endpoint.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use rivven_crypto::{EntropyError, hkdf_sha256, random_bytes};
use rivven_transport_seal::internal::{KeyFile, ReadError};
use rivven_types::{explain, internal::ShellCommand};
use zeroize::Zeroizing;

/// Start of the file; 0 is the format version, which is unstable.
const HEADER: &str = "rivven-quic-key 0 ";

/// Secret of an endpoint, from which its keys for stateless resets, connection ids and tokens are derived.
///
/// Stored per node in `quic.key`. If a restarted node receives a packet of an earlier connection, it
/// recognises the connection id as its own and answers with a stateless reset, so the peer notices the
/// restart immediately. Without persistent keys, peers notice it only by a timeout.
#[derive(Clone)]
pub struct QuicKeys(Zeroizing<[u8; 32]>);

impl fmt::Debug for QuicKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("QuicKeys(redacted)")
    }
}

/// Error of the QUIC key file. The file can be removed safely: peers then notice one restart later than
/// usual.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum QuicKeysError {
    /// The file cannot be read or written. Check the directory's owner, mode and free space.
    Io {
        /// Path of the file.
        path: PathBuf,
        /// Operating system error.
        source: io::Error,
    },
    /// The file is readable by other users. Restrict its mode, or remove it.
    Exposed {
        /// Path of the file.
        path: PathBuf,
    },
    /// The file is malformed, or was written by a later release. Remove it.
    Malformed {
        /// Path of the file.
        path: PathBuf,
    },
    /// The operating system gave no randomness. Nothing was written.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
}

explain! {
    impl QuicKeysError -> &'static str {
        Self::Io { path, source } =>
            QUIC_KEY_IO("cannot read or write the QUIC key file {}: {source}", path.display())
            remedy("check its owner and mode"),
        Self::Exposed { path } => QUIC_KEY_EXPOSED("the QUIC key file {} can be read by others", path.display())
            remedy(
                "run `{}` or remove it",
                ShellCommand::new("chmod 600").operand(path.display()),
            ),
        Self::Malformed { path } =>
            QUIC_KEY_MALFORMED("{} is not a QUIC key file of this release", path.display())
            remedy("remove it"),
        Self::Entropy(error) => from(error),
    }
}

impl QuicKeys {
    /// Generates keys for an endpoint without persistent state.
    ///
    /// # Errors
    /// [`EntropyError`] when the operating system gives no randomness.
    pub fn generate() -> Result<Self, EntropyError> {
        random_bytes().map(|bytes| Self(Zeroizing::new(bytes)))
    }

    /// Loads the keys in `path`. Creates the file with mode 600 if it does not exist.
    ///
    /// # Errors
    /// [`QuicKeysError`].
    pub fn load_or_create(path: &Path) -> Result<Self, QuicKeysError> {
        let path_buf = || path.to_path_buf();
        let file = KeyFile { path, header: HEADER };
        match file.read() {
            Ok(Some(key)) => Ok(Self(key)),
            Err(ReadError::Io(error)) if error.kind() == io::ErrorKind::NotFound => {
                let keys = Self::generate()?;
                file.create(&keys.0).map_err(|source| QuicKeysError::Io {
                    path: path_buf(),
                    source,
                })?;
                Ok(keys)
            }
            Err(ReadError::Io(error)) if rivven_disk::is_unreadable(&error) => {
                Err(QuicKeysError::Malformed { path: path_buf() })
            }
            Err(ReadError::Io(source)) => Err(QuicKeysError::Io {
                path: path_buf(),
                source,
            }),
            Err(ReadError::Exposed) => Err(QuicKeysError::Exposed { path: path_buf() }),
            Ok(None) | Err(ReadError::TooLong | ReadError::NotText) => {
                Err(QuicKeysError::Malformed { path: path_buf() })
            }
        }
    }

    /// Key of stateless resets.
    pub(super) fn reset(&self) -> Zeroizing<[u8; 32]> {
        self.derive(b"reset")
    }

    /// Key of the tokens in Retry packets.
    pub(super) fn token(&self) -> Zeroizing<[u8; 32]> {
        self.derive(b"token")
    }

    /// Key with which the endpoint recognises its connection ids.
    pub(super) fn connection_ids(&self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = *self.derive(b"connection ids");
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }

    #[expect(
        clippy::expect_used,
        reason = "HKDF refuses only outputs above 8160 bytes, and this one is 32"
    )]
    fn derive(&self, purpose: &[u8]) -> Zeroizing<[u8; 32]> {
        let mut key = Zeroizing::new([0; 32]);
        hkdf_sha256(b"rivven quic 0", &self.0[..], &[purpose], &mut key[..])
            .expect("32 bytes are few enough");
        key
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn keys_are_generated_once_and_then_read_from_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("quic.key");
        let made = QuicKeys::load_or_create(&path).unwrap();
        let read = QuicKeys::load_or_create(&path).unwrap();
        assert_eq!(
            (made.reset(), made.connection_ids()),
            (read.reset(), read.connection_ids())
        );
        assert_ne!(made.reset(), made.token());
        assert_eq!(format!("{made:?}"), "QuicKeys(redacted)");
        fs::write(&path, "rivven-quic-key 1 00\n").unwrap();
        assert_eq!(
            QuicKeys::load_or_create(&path).unwrap_err().code(),
            "quic-key-malformed"
        );
        let missing = dir.path().join("no/such/quic.key");
        assert_eq!(
            QuicKeys::load_or_create(&missing).unwrap_err().code(),
            "quic-key-io"
        );
    }
}
