//! [`PrivateKey`]: private keys in the formats of OpenSSL, cert-manager and others.

use std::fmt;

use p256::pkcs8::{SubjectPublicKeyInfoRef, der::Decode as _};
use rivven_types::explain;
use rustls_pki_types::{PrivateKeyDer, pem::PemObject as _};
use zeroize::Zeroizing;

use crate::{Provider, SigningKey, pem};

/// Upper limit for a text with a private key, which may also contain certificates.
const MAX_PEM_LEN: usize = 64 << 10;

/// Kinds of keys that some providers do not support, by their object identifiers in DER.
const KINDS: [(&[u8], &str); 6] = [
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01", "an RSA key"),
    (b"\x06\x05\x2b\x81\x04\x00\x22", "a P-384 key"),
    (b"\x06\x05\x2b\x81\x04\x00\x23", "a P-521 key"),
    (b"\x06\x05\x2b\x81\x04\x00\x0a", "a secp256k1 key"),
    (b"\x06\x03\x2b\x65\x71", "an Ed448 key"),
    (b"\x06\x03\x2b\x65\x6e", "an X25519 key"),
];

/// Private key of a certificate, of any kind that the provider supports. Wiped from memory on drop.
pub struct PrivateKey {
    der: Zeroizing<PrivateKeyDer<'static>>,
    public: Vec<u8>,
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(redacted)")
    }
}

/// Error of reading a private key. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PrivateKeyError {
    /// The text contains no private key.
    #[error("the text contains no private key")]
    Missing,
    /// The key is encrypted, and there is no way to enter a password. Store it decrypted.
    #[error("the private key is encrypted")]
    Encrypted,
    /// The provider does not support keys of this kind. Choose another kind, or another provider.
    #[error("the private key is {0}, which this cryptography provider cannot sign with")]
    Unsupported(&'static str),
    /// The key is truncated, changed, or of an unknown kind.
    #[error("the private key is damaged or of an unknown kind")]
    Malformed,
}

/// The text contains no usable private key. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct KeyFormatError;

explain! {
    impl KeyFormatError -> &'static str {
        Self => BAD_PRIVATE_KEY("not an Ed25519 or P-256 private key in PEM"),
    }
}

impl PrivateKey {
    /// Reads the first key in `text` that `provider` supports.
    ///
    /// Accepts `PRIVATE KEY` (PKCS #8), `EC PRIVATE KEY` (SEC 1) and `RSA PRIVATE KEY` (PKCS #1). Other sections and
    /// text between sections are skipped.
    ///
    /// # Errors
    /// [`PrivateKeyError`].
    pub fn read(text: &str, provider: &Provider) -> Result<Self, PrivateKeyError> {
        if text.len() > MAX_PEM_LEN {
            return Err(PrivateKeyError::Malformed);
        }
        let lines = pem::boundaries_on_lines(text);
        let mut other = None;
        // A section that cannot be decoded may be encrypted; that is checked below.
        for der in PrivateKeyDer::pem_slice_iter(lines.as_bytes()).filter_map(Result::ok) {
            let der = Zeroizing::new(der);
            if let Some(public) = public_key(&der, provider) {
                return Ok(Self { der, public });
            }
            other = other.or(unsupported_kind(&der));
        }
        Err(match other {
            Some(kind) => PrivateKeyError::Unsupported(kind),
            None if !lines.contains("PRIVATE KEY-----") => PrivateKeyError::Missing,
            // Encrypted keys of RFC 5958, section 3, or of the older RFC 1421, section 4.6.1.1.
            None if lines.contains("BEGIN ENCRYPTED") || lines.contains(",ENCRYPTED") => {
                PrivateKeyError::Encrypted
            }
            None => PrivateKeyError::Malformed,
        })
    }

    /// Encodes the key for rustls. The result is secret; the caller should zeroize it.
    #[must_use]
    pub fn to_der(&self) -> PrivateKeyDer<'static> {
        self.der.clone_key()
    }

    /// Public key as in a certificate, without the algorithm identifier.
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        &self.public
    }

    /// Converts to a key that can sign certificate requests.
    ///
    /// # Errors
    /// [`KeyFormatError`] if the key is neither Ed25519 nor P-256.
    pub fn signing_key(&self) -> Result<SigningKey, KeyFormatError> {
        SigningKey::from_der(&self.der).ok_or(KeyFormatError)
    }
}

impl SigningKey {
    /// Reads the first Ed25519 or P-256 key in `text`, in the formats of [`Self::to_pem`], OpenSSL and cert-manager.
    ///
    /// # Errors
    /// [`KeyFormatError`] if there is none. [`PrivateKey::read`] reports the reason.
    pub fn from_pem(text: &str) -> Result<Self, KeyFormatError> {
        PrivateKey::read(text, &Provider::default())
            .map_err(|_| KeyFormatError)?
            .signing_key()
    }
}

/// Public key of `der`, if `provider` supports the key.
fn public_key(der: &PrivateKeyDer<'_>, provider: &Provider) -> Option<Vec<u8>> {
    let key = provider.tls().key_provider.load_private_key(der.clone_key());
    let key = key.ok()?;
    let info = key.public_key()?;
    let info = SubjectPublicKeyInfoRef::from_der(&info).ok()?;
    Some(info.subject_public_key.raw_bytes().to_vec())
}

fn unsupported_kind(der: &PrivateKeyDer<'_>) -> Option<&'static str> {
    if matches!(der, PrivateKeyDer::Pkcs1(_)) {
        return Some("an RSA key");
    }
    // The identifier is near the start in PKCS #8, and after the key in SEC 1.
    let names = |id: &[u8]| der.secret_der().windows(id.len()).any(|part| part == id);
    KINDS.iter().find(|(id, _)| names(id)).map(|(_, kind)| *kind)
}

#[cfg(test)]
mod tests;
