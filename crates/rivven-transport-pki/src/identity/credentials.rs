//! Gives the TLS handshake access to the certificates and the key of an identity. Programs that use the library cannot
//! read these parts.

use std::sync::Arc;

use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::NodeIdentity;

/// Certificates and key of a [`NodeIdentity`], for TLS.
pub trait TlsCredentials {
    /// Certificates of the trusted authorities.
    fn anchors(&self) -> &[CertificateDer<'static>];

    /// Certificate of this identity, followed by the certificates of any intermediate authorities.
    fn chain(&self) -> Vec<CertificateDer<'static>>;

    /// Private key of this identity.
    fn key(&self) -> PrivateKeyDer<'static>;

    /// Whether `self` and `other` are clones of the same identity.
    fn is(&self, other: &Self) -> bool;
}

impl TlsCredentials for NodeIdentity {
    fn anchors(&self) -> &[CertificateDer<'static>] {
        &self.0.anchors
    }

    fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.0.chain.clone()
    }

    fn key(&self) -> PrivateKeyDer<'static> {
        self.0.key.to_der()
    }

    fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
