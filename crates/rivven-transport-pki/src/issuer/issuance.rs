//! [`Issuance`]: request for a certificate, as an issuer has answered it.

use std::net::SocketAddr;

use rivven_transport_rpc::Rejection;
use rustls_pki_types::{CertificateDer, pem::PemObject as _};

use crate::{
    identity::{CertificateRecord, Holder, Subject, holder::record_of},
    join::TokenId,
};

/// Request for a certificate that an issuer has answered, for example for an audit log.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Issuance<'a> {
    /// Member that asked for a certificate in its own name.
    pub holder: &'a Holder,
    /// Join token that the node presented; `None` for a renewal.
    pub token: Option<TokenId>,
    /// Address of a node that joins.
    pub from: Option<SocketAddr>,
    /// The certificate, or the reason why there is none.
    pub result: Result<&'a CertificateRecord, &'a Rejection>,
}

/// Function that learns of each [`Issuance`].
pub(super) type Observe = dyn Fn(Issuance<'_>) + Send + Sync;

/// Reports the answer to a request of `subject`. `certificate` is PEM.
pub(super) fn report(
    observe: &Observe,
    subject: Subject,
    token: Option<TokenId>,
    from: Option<SocketAddr>,
    certificate: Result<&str, &Rejection>,
) {
    let read = |pem: &str| {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
        record_of(&subject, &der)
    };
    let record = certificate.map(read);
    let result = match &record {
        Ok(Some(record)) => Ok(record),
        // This authority has just written the certificate, so it can be read.
        Ok(None) => return,
        Err(rejection) => Err(*rejection),
    };
    observe(Issuance {
        holder: &subject.into(),
        token,
        from,
        result,
    });
}
