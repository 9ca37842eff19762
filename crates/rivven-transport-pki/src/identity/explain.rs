//! Error messages for certificates that do not verify: finds the faulty link of the chain.

use rustls_pki_types::{CertificateDer, UnixTime};

use super::{IdentityError, files::Files, name::COMMON_NAME, x509::Certificate};

/// Specific error for a verification of `chain` that failed with `error`.
pub(super) fn explain(
    error: &webpki::Error,
    chain: &[CertificateDer<'_>],
    anchors: &[CertificateDer<'_>],
    now: UnixTime,
    files: &Files,
) -> IdentityError {
    let malformed = |cause| IdentityError::Malformed {
        path: files.certificate.clone(),
        cause,
    };
    match error {
        webpki::Error::UnsupportedSignatureAlgorithmContext(_)
        | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => malformed(
            "the cryptography in use does not support its authority's signature algorithm; choose another \
             provider with `cluster.tls_provider`",
        ),
        webpki::Error::CaUsedAsEndEntity => malformed("it is the certificate of an authority, not of a node"),
        webpki::Error::RequiredEkuNotFoundContext(_) => malformed(
            "it must be usable for clients, and that of a node for servers too; issue it with the extended key usages \
             clientAuth and serverAuth",
        ),
        webpki::Error::EndEntityUsedAsCa => malformed(
            "an intermediate certificate in it is not that of an authority (basicConstraints CA:TRUE)",
        ),
        webpki::Error::PathLenConstraintViolated => {
            malformed("an authority above it allows no further authority below itself (pathlen)")
        }
        webpki::Error::UnknownIssuer
        | webpki::Error::InvalidSignatureForPublicKey
        | webpki::Error::CertExpired { .. }
        | webpki::Error::CertNotValidYet { .. }
        | webpki::Error::InvalidCertValidity => broken_link(&read(chain), &read(anchors), now, files)
            .unwrap_or_else(|| malformed("the certificate does not verify")),
        _ => malformed("the certificate does not verify"),
    }
}

fn read<'a>(list: &'a [CertificateDer<'_>]) -> Vec<Certificate<'a>> {
    let certificates = list.iter().map(|der| Certificate::read(der));
    certificates.filter_map(Result::ok).collect()
}

/// Follows the chain upwards from the node's certificate and reports the first faulty link.
fn broken_link(
    chain: &[Certificate<'_>],
    anchors: &[Certificate<'_>],
    now: UnixTime,
    files: &Files,
) -> Option<IdentityError> {
    let (path, ca) = (|| files.certificate.clone(), || files.ca.clone());
    let mut link = chain.first()?;
    let mut holder = None;
    for _ in chain {
        if now.as_secs() > link.not_after.unix_duration().as_secs() {
            let (path, not_after) = (path(), link.not_after.to_string());
            return Some(match holder {
                None => IdentityError::Expired { path, not_after },
                Some(authority) => IdentityError::AuthorityExpired {
                    path,
                    authority,
                    not_after,
                },
            });
        }
        if now.as_secs() < link.not_before.unix_duration().as_secs() {
            return Some(IdentityError::NotYetValid {
                path: path(),
                not_before: link.not_before.to_string(),
            });
        }
        let authority = link.issuer();
        if anchors.iter().any(|anchor| link.names_issuer(anchor)) {
            return Some(IdentityError::AuthorityRekeyed {
                path: path(),
                ca: ca(),
                authority,
            });
        }
        let next = chain.iter().find(|next| link.names_issuer(next));
        // A self-signed authority is the top of its chain, and authorities of this project sign no
        // intermediate ones.
        if next.is_some_and(|next| next.names_issuer(next)) || authority.starts_with(COMMON_NAME) {
            return Some(IdentityError::NotSignedByCa {
                path: path(),
                ca: ca(),
            });
        }
        let Some(next) = next else {
            return Some(IdentityError::ChainIncomplete {
                path: path(),
                ca: ca(),
                authority,
            });
        };
        (link, holder) = (next, Some(authority));
    }
    None
}

#[cfg(test)]
mod tests;
