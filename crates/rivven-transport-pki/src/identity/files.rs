//! Paths and contents of an identity's files, named as in this project or as in a Kubernetes secret.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use rivven_crypto::{PrivateKey, PrivateKeyError, Provider};
use rivven_transport_seal::internal::{FileMode, ReadError};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use zeroize::Zeroizing;

use super::{IdentityError, x509::Certificate};

/// Certificates of the trusted authorities, in every node's directory.
pub const CA_FILE: &str = "ca.pem";

/// Private key of the authority, beside the node directories; nodes do not need it.
pub const CA_KEY_FILE: &str = "ca.key";

/// Certificate of a node, client or operator.
pub const CERT_FILE: &str = "node.pem";

/// Private key of the certificate.
pub const KEY_FILE: &str = "node.key";

/// Private key that replaces [`KEY_FILE`], while the certificate is replaced too.
const NEXT_KEY_FILE: &str = "node.key.next";

/// Gossip key of the cluster.
pub const GOSSIP_KEY_FILE: &str = "gossip.key";

/// Most repetitions of a load whose files change meanwhile. A renewal changes the pair in use twice.
const MAX_RELOADS: u32 = 2;

/// Paths of the files with the authorities, the certificate and the private key.
#[derive(Clone, Debug)]
pub(super) struct Files {
    pub(super) ca: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

/// Modification time, length and inode of the three files, see [`Files::stamps`].
pub(super) type Stamps = [(SystemTime, u64, u64); 3];

impl Files {
    /// Paths of the identity in `dir`. A missing file is replaced by its counterpart in a secret of type
    /// `kubernetes.io/tls`, which cert-manager writes. The certificate file may contain the key.
    pub(super) fn in_dir(dir: &Path) -> Self {
        let find = |names: [&str; 2]| {
            let [own, kubernetes] = names.map(|name| dir.join(name));
            if !own.exists() && kubernetes.exists() {
                kubernetes
            } else {
                own
            }
        };
        let certificate = find([CERT_FILE, "tls.crt"]);
        let next = dir.join(NEXT_KEY_FILE);
        let key = if next.exists() && is_key_of(&next, &certificate) {
            next
        } else {
            find([KEY_FILE, "tls.key"])
        };
        Self {
            ca: find([CA_FILE, "ca.crt"]),
            key: if !key.exists() && holds_key(&certificate) {
                certificate.clone()
            } else {
                key
            },
            certificate,
        }
    }

    /// Runs `load` with the files in `dir`, and again if it fails while they change. A renewal may rename the key, or
    /// replace the pair, between any two reads.
    pub(super) fn load_from<T>(
        dir: &Path,
        mut load: impl FnMut(&Self) -> Result<T, IdentityError>,
    ) -> Result<T, IdentityError> {
        let state = |files: &Self| (files.key.clone(), files.stamps().ok());
        let mut reloads = 0;
        loop {
            let files = Self::in_dir(dir);
            let before = state(&files);
            let loaded = load(&files);
            if loaded.is_ok() || reloads == MAX_RELOADS || state(&Self::in_dir(dir)) == before {
                return loaded;
            }
            reloads += 1;
        }
    }

    /// Default file names, for errors about an identity that did not come from files.
    pub(super) fn default_names() -> Self {
        let [ca, certificate, key] = [CA_FILE, CERT_FILE, KEY_FILE].map(PathBuf::from);
        Self { ca, certificate, key }
    }

    /// Reads the authorities, the certificate and the private key.
    pub(super) fn read(&self) -> Result<[Zeroizing<String>; 3], IdentityError> {
        if rivven_disk::is_open_for_writing(&self.ca) {
            tracing::warn!(
                file = %self.ca.display(),
                "every user can change whom this program trusts; run chmod go-w on the file and its directory"
            );
        }
        Ok([
            read_text(&self.ca)?,
            self.read_certificate()?,
            read_key(&self.key)?,
        ])
    }

    /// Reads the certificate file; checks its mode if it contains the private key.
    pub(super) fn read_certificate(&self) -> Result<Zeroizing<String>, IdentityError> {
        if holds_key(&self.certificate) {
            return read_key(&self.certificate);
        }
        read_text(&self.certificate)
    }

    /// Replaces the certificate in its file with `certificate`, PEM. A private key in the same file is kept.
    pub(super) fn replace_certificate(&self, certificate: &str) -> Result<(), IdentityError> {
        let path = &self.certificate;
        let earlier = self.read_certificate().ok();
        let written = match earlier.as_ref().and_then(|text| key_section(text)) {
            Some(key) => {
                let both = Zeroizing::new([certificate, key, "\n"].concat());
                FileMode::Secret.replace(path, &both)
            }
            None => FileMode::Public.replace(path, certificate),
        };
        written.map_err(|source| IdentityError::Unwritable {
            path: path.clone(),
            source,
        })
    }

    /// Whether [`Self::replace_pair`] supports these files: the key has a file of its own, with a name of this project.
    pub(super) fn has_own_key_file(&self) -> bool {
        self.key.ends_with(KEY_FILE) || self.key.ends_with(NEXT_KEY_FILE)
    }

    /// Replaces certificate and private key, both PEM, so that [`Self::in_dir`] finds a matching pair at every moment.
    ///
    /// The key is written beside the earlier one, and comes into force with the replacement of the certificate.
    pub(super) fn replace_pair(&self, certificate: &str, key: &str) -> Result<(), IdentityError> {
        let [usual, next] = [KEY_FILE, NEXT_KEY_FILE].map(|name| self.key.with_file_name(name));
        let unwritable = |source| IdentityError::Unwritable {
            path: next.clone(),
            source,
        };
        // An earlier replacement was interrupted, and its key is in use.
        if self.key == next {
            rivven_disk::rename(&next, &usual).map_err(unwritable)?;
        }
        FileMode::Secret.replace(&next, key).map_err(unwritable)?;
        self.replace_certificate(certificate)?;
        if let Err(error) = rivven_disk::rename(&next, &usual) {
            tracing::warn!(file = %next.display(), %error, "the key in use keeps this name until the next renewal");
        }
        Ok(())
    }

    /// Error for a certificate whose name does not follow the template.
    pub(super) fn wrong_template(&self) -> IdentityError {
        IdentityError::Unsupported {
            path: self.certificate.clone(),
            cause:
                "it has no URI of the template in use, which is rivven://<cluster id>/<role>/<id> by default"
                    .into(),
            remedy: "issue it with such a URI as its subject alternative name, or set `cluster.tls.name_template`",
        }
    }

    /// Modification time, length and inode of each file, to detect replacement. The inode tells two files apart that
    /// were written within one tick of the file system's clock.
    pub(super) fn stamps(&self) -> io::Result<Stamps> {
        let stamp = |path: &Path| {
            let metadata = fs::metadata(path)?;
            let inode = cfg_select! {
                unix => std::os::unix::fs::MetadataExt::ino(&metadata),
                _ => 0,
            };
            Ok::<_, io::Error>((metadata.modified()?, metadata.len(), inode))
        };
        Ok([stamp(&self.ca)?, stamp(&self.certificate)?, stamp(&self.key)?])
    }
}

/// Parses a private key, PEM. `path` is for errors.
pub(super) fn private_key(text: &str, path: &Path, provider: &Provider) -> Result<PrivateKey, IdentityError> {
    PrivateKey::read(text, provider).map_err(|error| {
        let path = path.to_path_buf();
        let malformed = |cause| IdentityError::Malformed {
            path: path.clone(),
            cause,
        };
        match error {
            PrivateKeyError::Encrypted => IdentityError::KeyEncrypted { path },
            PrivateKeyError::Unsupported(kind) => IdentityError::KeyUnsupported {
                path,
                kind,
                provider: provider.name(),
            },
            PrivateKeyError::Missing => malformed("it holds no private key"),
            _ => malformed("its private key is damaged or of an unknown kind"),
        }
    })
}

/// Reads a private key, PEM, or another secret from a file that only trusted users can read.
///
/// # Errors
/// [`IdentityError`]: missing, unreadable, readable by others, or too long.
pub fn read_key(path: &Path) -> Result<Zeroizing<String>, IdentityError> {
    FileMode::Secret
        .read(path)
        .map_err(|error| read_error(path, error, "pkey -inform der"))
}

/// Reads a file without a check of its mode.
pub(super) fn read_text(path: &Path) -> Result<Zeroizing<String>, IdentityError> {
    FileMode::Public
        .read(path)
        .map_err(|error| read_error(path, error, "x509 -inform der"))
}

/// Converts a read error. `convert` is the OpenSSL command that converts the expected content to PEM.
fn read_error(path: &Path, error: ReadError, convert: &'static str) -> IdentityError {
    let path = path.to_path_buf();
    match error {
        ReadError::Io(source) if source.kind() == io::ErrorKind::NotFound => IdentityError::Missing { path },
        ReadError::Io(source) => IdentityError::Unreadable { path, source },
        ReadError::Exposed => IdentityError::KeyExposed { path },
        ReadError::TooLong => IdentityError::Malformed {
            path,
            cause: "it is longer than 64 KiB",
        },
        ReadError::NotText => IdentityError::NotPem { path, convert },
    }
}

/// End of a private key's PEM boundary, in every key format.
const PRIVATE_KEY: &str = "PRIVATE KEY-----";

/// Whether the file `certificate` has a certificate for the private key in the file `key`.
fn is_key_of(key: &Path, certificate: &Path) -> bool {
    let key = read_key(key).and_then(|text| private_key(&text, key, &Provider::default()));
    let (Ok(key), Ok(text)) = (key, read_text(certificate)) else {
        return false;
    };
    let mut chain = CertificateDer::pem_slice_iter(text.as_bytes()).flatten();
    chain.any(|der| Certificate::read(&der).is_ok_and(|read| read.key.bytes == key.public_key()))
}

fn holds_key(certificate: &Path) -> bool {
    FileMode::Public
        .read(certificate)
        .is_ok_and(|text| text.contains(PRIVATE_KEY))
}

/// Private key in the PEM text, with its boundaries.
fn key_section(text: &str) -> Option<&str> {
    let start = text.get(..text.find(PRIVATE_KEY)?)?.rfind("-----BEGIN ")?;
    text.get(start..text.rfind(PRIVATE_KEY)? + PRIVATE_KEY.len())
}

#[cfg(test)]
mod tests;
