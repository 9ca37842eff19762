//! Operations that a new node performs with its join token to get its first certificate.

use rivven_crypto::{SigningKey, boundaries_on_lines, sha256};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};

use super::{JoinSecret, JoinToken};
use crate::{
    identity::{HostName, IdentityError, authority::sections, request},
    join::JoinRequest,
};

/// Methods of a [`JoinToken`] that only the joining node needs.
impl JoinToken {
    /// SHA-256 fingerprint of the certificate authority that the joining node trusts. The issuer (the member that signs
    /// the new node's certificate) must present a certificate from this authority.
    #[doc(hidden)]
    pub fn authority(&self) -> &[u8; 32] {
        &self.authority
    }

    /// One-time secret that the joining node presents in exchange for its certificate.
    #[doc(hidden)]
    pub fn secret(&self) -> &JoinSecret {
        &self.secret
    }

    /// Builds the request that redeems this token for a certificate. The certificate is requested for `key` and
    /// `hosts`.
    ///
    /// # Errors
    /// The key cannot sign.
    #[doc(hidden)]
    pub fn request(&self, key: &SigningKey, hosts: &[HostName]) -> Result<JoinRequest, IdentityError> {
        Ok(JoinRequest {
            node: self.node(),
            secret: self.secret.clone(),
            request: request::for_hosts(key, hosts)?,
        })
    }

    /// Returns the CA certificate whose fingerprint is in the token, if the PEM list `authorities` contains it.
    ///
    /// All other certificates in the list are ignored. The list comes from the member that has answered the join
    /// request, and the token vouches for only one CA. That member must not be able to make the joining node trust
    /// further CAs.
    #[doc(hidden)]
    pub fn pinned<'a>(&self, authorities: &'a str) -> Option<&'a str> {
        let is_pinned = |section: &&str| {
            CertificateDer::from_pem_slice(boundaries_on_lines(section).as_bytes())
                .is_ok_and(|certificate| sha256(&certificate) == self.authority)
        };
        sections(authorities).find(is_pinned)
    }
}
