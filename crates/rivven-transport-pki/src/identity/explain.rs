//! Error messages for certificates that do not verify: finds the faulty link of the chain.

use der::asn1::ObjectIdentifier;
use rivven_crypto::Provider;
use rustls_pki_types::{CertificateDer, UnixTime, pem::PemObject as _};
use webpki::{EndEntityCert, KeyUsage};
use x509_cert::ext::pkix::name::GeneralName;

use super::{
    IdentityError, date_text, files::Files, name::COMMON_NAME, path, validity::validity, x509::Certificate,
};

/// Extensions that webpki understands: key usage, alternative names, basic and name constraints, distribution points of
/// revocation lists, and extended key usage.
const UNDERSTOOD: [ObjectIdentifier; 6] = [
    ObjectIdentifier::new_unwrap("2.5.29.15"),
    ObjectIdentifier::new_unwrap("2.5.29.17"),
    ObjectIdentifier::new_unwrap("2.5.29.19"),
    ObjectIdentifier::new_unwrap("2.5.29.30"),
    ObjectIdentifier::new_unwrap("2.5.29.31"),
    ObjectIdentifier::new_unwrap("2.5.29.37"),
];

/// Property of a certificate that nodes do not accept, and the way to get one without it.
pub(super) struct Fault {
    pub(super) cause: String,
    pub(super) remedy: &'static str,
}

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
    let unsupported = |Fault { cause, remedy }| IdentityError::Unsupported {
        path: files.certificate.clone(),
        cause,
        remedy,
    };
    let other = || {
        unsupported(Fault {
            cause: format!("the certificate does not verify ({error})"),
            remedy: "see what `openssl verify` says about it, and issue it again",
        })
    };
    let chain = path::read(chain);
    let anchors = path::read(anchors);
    match error {
        webpki::Error::NameConstraintViolation => {
            let (mut authorities, anchor) = path::above(&chain, &anchors);
            authorities.extend(anchor);
            unsupported(constraint_fault(&authorities))
        }
        webpki::Error::UnsupportedCriticalExtension => {
            critical_extension(&chain).map_or_else(other, unsupported)
        }
        webpki::Error::UnsupportedCertVersion => unsupported(Fault {
            cause: "a certificate in it has version 1 of X.509, which has no extensions".into(),
            remedy: "issue it with them, in OpenSSL with `-extfile`",
        }),
        webpki::Error::UnsupportedSignatureAlgorithmContext(_)
        | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => unsupported(Fault {
            cause: "the cryptography in use does not support its authority's signature algorithm".into(),
            remedy: "choose another provider with `cluster.tls_provider`, or sign with SHA-256 if it is SHA-1, \
                     which none accepts",
        }),
        webpki::Error::CaUsedAsEndEntity => malformed("it is the certificate of an authority, not of a node"),
        webpki::Error::RequiredEkuNotFoundContext(_) => unsupported(Fault {
            cause: "it must be usable for clients, and that of a node for servers too".into(),
            remedy: "issue it with the extended key usages clientAuth and serverAuth. An intermediate authority \
                     with extended key usages needs them too",
        }),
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
        | webpki::Error::InvalidCertValidity => {
            broken_link(&chain, &anchors, now, files).unwrap_or_else(other)
        }
        _ => other(),
    }
}

/// Whether `authority` has name constraints by which nodes would refuse `issued`, PEM.
pub(super) fn violates_constraints(issued: &str, authority: &CertificateDer<'_>) -> bool {
    let verify = || {
        let anchor = webpki::anchor_from_trusted_cert(authority).ok()?;
        anchor.name_constraints.as_ref()?;
        let issued = CertificateDer::from_pem_slice(issued.as_bytes()).ok()?;
        let end = UnixTime::since_unix_epoch(validity(&issued)?.not_after);
        let algorithms = Provider::default().tls().signature_verification_algorithms.all;
        let issued = EndEntityCert::try_from(&issued).ok()?;
        let anchors = [anchor];
        let verified = issued.verify_for_usage(
            algorithms,
            &anchors,
            &[],
            end,
            KeyUsage::client_auth(),
            None,
            None,
        );
        verified.err()
    };
    verify() == Some(webpki::Error::NameConstraintViolation)
}

/// Cause and remedy if the name constraints of one of `authorities` refuse a certificate.
pub(super) fn constraint_fault(authorities: &[&Certificate]) -> Fault {
    let mut names = Vec::new();
    for authority in authorities {
        let name = authority.subject_name();
        let constraints = authority.constrained_names();
        // webpki refuses all certificates below these constraints, also those that keep them.
        let unchecked = constraints.iter().find_map(|constraint| match constraint {
            GeneralName::UniformResourceIdentifier(_) => Some("URIs"),
            GeneralName::DirectoryName(_) => Some("directory names"),
            _ => None,
        });
        if let Some(text) = unchecked {
            return Fault {
                cause: format!(
                    "the authority `{name}` has a name constraint on {text}, which nodes cannot check"
                ),
                remedy: "use an authority that constrains only DNS names, IP addresses and e-mail addresses, or trust \
                     only an authority below it in ca.pem",
            };
        }
        names.extend((!constraints.is_empty()).then(|| format!("`{name}`")));
    }
    Fault {
        cause: format!(
            "the name constraints of the authority {} do not permit a DNS name, an IP address or another \
                name in it",
            names.join(" or ")
        ),
        remedy: "issue it without that name, since nodes need only the URI",
    }
}

/// Cause and remedy if a certificate in `chain` has a critical extension that webpki does not understand.
fn critical_extension(chain: &[Certificate]) -> Option<Fault> {
    chain.iter().find_map(|certificate| {
        let mut extensions = certificate.extensions();
        let id = extensions
            .find(|found| found.critical && !UNDERSTOOD.contains(&found.extn_id))?
            .extn_id;
        Some(Fault {
            cause: format!(
                "the certificate of `{}` has the critical extension {id}, which nodes cannot check",
                certificate.subject_name()
            ),
            remedy: "issue it without marking that as critical, or put it into ca.pem if it is an authority",
        })
    })
}

/// Follows the chain upwards from the node's certificate and reports the first faulty link.
fn broken_link(
    chain: &[Certificate],
    anchors: &[Certificate],
    now: UnixTime,
    files: &Files,
) -> Option<IdentityError> {
    let path = || files.certificate.clone();
    let ca = || files.ca.clone();
    let mut link = chain.first()?;
    let mut holder = None;
    for _ in chain {
        if now.as_secs() > link.not_after.as_secs() {
            let path = path();
            let not_after = date_text(link.not_after.as_secs());
            return Some(match holder {
                None => IdentityError::Expired { path, not_after },
                Some(authority) => IdentityError::AuthorityExpired {
                    path,
                    authority,
                    not_after,
                },
            });
        }
        if now.as_secs() < link.not_before.as_secs() {
            return Some(IdentityError::NotYetValid {
                path: path(),
                not_before: date_text(link.not_before.as_secs()),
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
