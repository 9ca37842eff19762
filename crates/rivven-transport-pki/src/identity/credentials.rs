//! Gives the TLS handshake access to the certificates and the key of an identity. Programs that use the library cannot
//! read these parts.

use std::sync::Arc;

use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::NodeIdentity;

/// Certificates and key of a [`NodeIdentity`], for TLS.
impl NodeIdentity {
    /// Certificates of the trusted authorities.
    #[doc(hidden)]
    pub fn anchors(&self) -> &[CertificateDer<'static>] {
        &self.0.anchors
    }

    /// Certificate of this identity, followed by the certificates of any intermediate authorities.
    #[doc(hidden)]
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.0.chain.clone()
    }

    /// Private key of this identity.
    #[doc(hidden)]
    pub fn key(&self) -> PrivateKeyDer<'static> {
        self.0.key.to_der()
    }

    /// Whether `self` and `other` are clones of the same identity.
    #[doc(hidden)]
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
