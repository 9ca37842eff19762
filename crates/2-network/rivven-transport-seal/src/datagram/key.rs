//! Group key that seals a cluster's gossip.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use rivven_crypto::{EntropyError, random_bytes};
use rivven_types::{explain, internal::ShellCommand};
use zeroize::Zeroizing;

use crate::secret_file::{self, ReadError};

/// Secret shared by the members of a cluster, under which their datagrams are sealed.
///
/// Anyone who has it can read gossip and forge datagrams of any member. Created by `cert init`, stored in
/// `gossip.key` with mode 600, wiped from memory on drop.
#[derive(Clone)]
pub struct GossipKey(pub(super) Zeroizing<[u8; 32]>);

impl fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipKey(redacted)")
    }
}

/// Error while reading a gossip key. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GossipKeyError {
    /// The file does not exist or cannot be read. Copy it from another node.
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// Operating system error.
        source: io::Error,
    },
    /// The file is readable by everybody, or by a group that neither this process nor the file's owner
    /// belongs to. Restrict its mode.
    Exposed {
        /// Path of the file.
        path: PathBuf,
    },
    /// The text is not 64 hexadecimal digits.
    Malformed,
}

explain! {
    impl GossipKeyError -> &'static str {
        Self::Unreadable { path, source } =>
            GOSSIP_KEY_UNREADABLE("cannot read the gossip key {}: {source}", path.display())
            remedy("copy that of another node, or make one with `openssl rand -hex 32`"),
        Self::Exposed { path } => GOSSIP_KEY_EXPOSED("the gossip key {} can be read by others", path.display())
            remedy(
                "run `{}`, or mount it with `defaultMode: 0440` if it is a secret of Kubernetes",
                ShellCommand::new("chmod 600").operand(path.display()),
            ),
        Self::Malformed =>
            GOSSIP_KEY_MALFORMED("a gossip key is 64 hexadecimal digits, the same on all nodes")
            remedy("copy that of another node, or make one with `openssl rand -hex 32`"),
    }
}

impl GossipKey {
    /// Generates a random key.
    ///
    /// # Errors
    /// [`EntropyError`] when the operating system gives no randomness.
    pub fn generate() -> Result<Self, EntropyError> {
        random_bytes().map(|bytes| Self(Zeroizing::new(bytes)))
    }

    /// Key from bytes that the caller has drawn, for tests and simulation.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Reads a key file as written by `cert init`.
    ///
    /// # Errors
    /// [`GossipKeyError`]: the file is missing, exposed to others, or not a key.
    pub fn load(path: &Path) -> Result<Self, GossipKeyError> {
        let path_buf = || path.to_path_buf();
        match secret_file::FileMode::Secret.read(path) {
            Ok(text) => Self::from_text(&text),
            Err(ReadError::Io(source)) => Err(GossipKeyError::Unreadable {
                path: path_buf(),
                source,
            }),
            Err(ReadError::Exposed) => Err(GossipKeyError::Exposed { path: path_buf() }),
            Err(ReadError::TooLong | ReadError::NotText) => Err(GossipKeyError::Malformed),
        }
    }

    /// Key as text: 64 hexadecimal digits and a line end. Secret.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(65));
        text.push_str(&secret_file::to_hex(&self.0));
        text.push('\n');
        text
    }

    /// Parses the text written by [`Self::to_text`]; surrounding white space is ignored.
    ///
    /// # Errors
    /// [`GossipKeyError::Malformed`].
    pub fn from_text(text: &str) -> Result<Self, GossipKeyError> {
        secret_file::from_hex(text.trim())
            .map(Self)
            .ok_or(GossipKeyError::Malformed)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0[..]
    }
}
