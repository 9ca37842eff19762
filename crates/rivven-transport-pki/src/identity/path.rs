//! Authorities above a certificate, found by their names. `webpki` verifies the signatures.

use rustls_pki_types::CertificateDer;

use super::x509::Certificate;

/// Parses the certificates that are well-formed.
pub(super) fn read(list: &[CertificateDer<'_>]) -> Vec<Certificate> {
    let certificates = list.iter().map(|der| Certificate::read(der));
    certificates.filter_map(Result::ok).collect()
}

/// Intermediate authorities above the first certificate of `chain`, from below, and the anchor above them. Of several
/// certificates with one name, the one that expires last counts.
pub(super) fn above<'a>(
    chain: &'a [Certificate],
    anchors: &'a [Certificate],
) -> (Vec<&'a Certificate>, Option<&'a Certificate>) {
    let issuer_among = |list: &'a [Certificate], link: &Certificate| {
        let issuers = list.iter().filter(|authority| link.names_issuer(authority));
        issuers.max_by_key(|authority| authority.not_after)
    };
    let mut intermediates = Vec::new();
    let mut link = chain.first();
    while let Some(lower) = link.filter(|_| intermediates.len() < chain.len()) {
        if let Some(anchor) = issuer_among(anchors, lower) {
            return (intermediates, Some(anchor));
        }
        link = issuer_among(chain, lower);
        intermediates.extend(link);
    }
    (intermediates, None)
}
