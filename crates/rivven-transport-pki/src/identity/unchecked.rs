//! Identity that has not been verified.

use std::{path::Path, sync::Arc};

use rivven_crypto::{PrivateKey, Provider};

use super::{CertificateName, Inner, IssuedIdentity, NodeIdentity, SanTemplate, validity};

/// Builds an identity without verification, to test the checks of its peers. `None` if a text cannot be read.
pub fn unchecked(
    name: impl Into<CertificateName>,
    ca: &str,
    issued: &IssuedIdentity,
) -> Option<NodeIdentity> {
    let path = Path::new("unchecked");
    let chain = super::check::certificates(issued.cert_pem(), path).ok()?;
    Some(NodeIdentity(Arc::new(Inner {
        name: name.into(),
        template: SanTemplate::default(),
        provider: Provider::default(),
        anchors: super::check::certificates(ca, path).ok()?,
        anchors_pem: Arc::from(ca),
        validity: validity(chain.first()?)?,
        chain,
        stored: Vec::new(),
        key: Arc::new(PrivateKey::read(issued.key_pem(), &Provider::default()).ok()?),
        dir: None,
    })))
}
