//! [`TokenContent`]: a join token as the joining node uses it.

use rivven_crypto::{SigningKey, boundaries_on_lines, sha256};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};

use super::{JoinSecret, JoinToken};
use crate::{
    identity::{IdentityError, authority::sections, request},
    join::JoinRequest,
};

/// Parts and uses of a [`JoinToken`] that concern only the joining node.
pub trait TokenContent {
    /// Fingerprint of the authority that must have certified the issuer.
    fn authority(&self) -> &[u8; 32];

    /// Secret that the issuer spends.
    fn secret(&self) -> &JoinSecret;

    /// Request that spends the token on a certificate for `key`.
    ///
    /// # Errors
    /// The key cannot sign.
    fn request(&self, key: &SigningKey) -> Result<JoinRequest, IdentityError>;

    /// Finds the token's authority among those of an answer, PEM.
    ///
    /// Ignores the others: the issuer has proven its membership under this authority only, which does not entitle it to
    /// choose further authorities for the joining node.
    fn pinned<'a>(&self, authorities: &'a str) -> Option<&'a str>;
}

impl TokenContent for JoinToken {
    fn authority(&self) -> &[u8; 32] {
        &self.authority
    }

    fn secret(&self) -> &JoinSecret {
        &self.secret
    }

    fn request(&self, key: &SigningKey) -> Result<JoinRequest, IdentityError> {
        Ok(JoinRequest {
            node: self.node(),
            secret: self.secret.clone(),
            request: request::make(key)?,
        })
    }

    fn pinned<'a>(&self, authorities: &'a str) -> Option<&'a str> {
        let is_pinned = |section: &&str| {
            CertificateDer::from_pem_slice(boundaries_on_lines(section).as_bytes())
                .is_ok_and(|certificate| sha256(&certificate) == self.authority)
        };
        sections(authorities).find(is_pinned)
    }
}
