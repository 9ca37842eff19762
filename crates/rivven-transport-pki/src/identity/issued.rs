//! [`IssuedIdentity`]: new certificate with its private key.

use std::fmt;

use zeroize::Zeroizing;

/// Certificate issued by a [`CertificateAuthority`](super::CertificateAuthority), with its private key.
pub struct IssuedIdentity {
    pub(super) certificate_pem: String,
    pub(super) key_pem: Zeroizing<String>,
}

impl fmt::Debug for IssuedIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IssuedIdentity(redacted)")
    }
}

impl IssuedIdentity {
    /// Certificate, PEM.
    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Private key, PEM. Secret.
    #[must_use]
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }
}
