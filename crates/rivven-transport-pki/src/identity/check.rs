//! Verification of a node's own certificate at start, with clearer errors than a failed handshake gives.

use std::path::Path;

use rivven_crypto::{PrivateKey, Provider, boundaries_on_lines};
use rustls_pki_types::{CertificateDer, UnixTime, pem::PemObject};
use webpki::{EndEntityCert, KeyUsage};

use super::{
    IdentityError, SanTemplate, explain::explain, files::Files, validity::validity, x509::Certificate,
};
use crate::clock::WallClock;

/// Maximum number of certificates in one file.
pub(super) const MAX_CERTIFICATES: usize = 8;

/// Parses the certificates in a PEM text; at least one.
pub(super) fn certificates(text: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let malformed = |cause| IdentityError::Malformed {
        path: path.to_path_buf(),
        cause,
    };
    let lines = boundaries_on_lines(text);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(lines.as_bytes())
        .take(MAX_CERTIFICATES + 1)
        .collect();
    let found = found.map_err(|_| malformed("a section of it is damaged or cut off"))?;
    match found.len() {
        0 if text.contains("BEGIN PKCS7") => Err(IdentityError::NotPem {
            path: path.to_path_buf(),
            convert: "pkcs7 -print_certs",
        }),
        0 => Err(malformed("it holds no certificate")),
        1..=MAX_CERTIFICATES => Ok(found),
        _ => Err(malformed("it holds more than 8 certificates")),
    }
}

/// Options for the verification of an identity.
#[derive(Clone, Copy)]
pub(super) struct VerifyOptions<'a> {
    pub(super) template: &'a SanTemplate,
    /// Decides which signature algorithms are accepted.
    pub(super) provider: &'a Provider,
    /// Accepts an expired certificate.
    pub(super) allow_expired: bool,
}

impl<'a> VerifyOptions<'a> {
    pub(super) const fn of(template: &'a SanTemplate, provider: &'a Provider) -> Self {
        Self {
            template,
            provider,
            allow_expired: false,
        }
    }
}

/// Moves the certificate of `key` to the front, as TLS requires (RFC 8446, section 4.4.2). Picks the one that
/// expires last if there are several. The order of the others does not matter.
pub(super) fn put_own_first(chain: &mut [CertificateDer<'_>], key: &PrivateKey) {
    let end = |der: &CertificateDer<'_>| {
        let certificate = Certificate::read(der).ok()?;
        (certificate.key.bytes == key.public_key()).then_some(certificate.not_after)
    };
    let own = chain
        .iter()
        .enumerate()
        .filter_map(|(at, der)| Some((end(der)?, at)));
    if let Some((_, at)) = own.max() {
        chain.swap(0, at);
    }
}

/// Verifies that the first certificate of `chain` is valid now, signed by one of `anchors`, and belongs to
/// `key`. Removes intermediate certificates that are not valid now.
///
/// A holder that accepts connections needs the server usage as well as the client usage. An expired
/// certificate, if accepted, is verified as of its last second.
pub(super) fn check(
    anchors: &[CertificateDer<'_>],
    chain: &mut Vec<CertificateDer<'_>>,
    key: &PrivateKey,
    options: VerifyOptions<'_>,
    accepts_connections: bool,
    files: &Files,
) -> Result<(), IdentityError> {
    let malformed = |path: &Path, cause| IdentityError::Malformed {
        path: path.to_path_buf(),
        cause,
    };
    let no_certificate = || malformed(&files.certificate, "it holds no valid certificate");
    let (leaf, intermediates) = chain.split_first().ok_or_else(no_certificate)?;
    let parsed = Certificate::read(leaf).map_err(|_| no_certificate())?;
    if parsed.key.bytes != key.public_key() {
        return Err(IdentityError::KeyMismatch {
            path: files.certificate.clone(),
            key: files.key.clone(),
        });
    }
    let roots: Result<Vec<_>, _> = anchors.iter().map(webpki::anchor_from_trusted_cert).collect();
    let roots = roots.map_err(|_| malformed(&files.ca, "it holds no valid certificate"))?;
    let algorithms = options.provider.tls().signature_verification_algorithms.all;
    let last = parsed.not_after;
    let now = match WallClock::now() {
        now if options.allow_expired && now.as_secs() > last.as_secs() => UnixTime::since_unix_epoch(last),
        now => now,
    };
    let own = EndEntityCert::try_from(leaf).map_err(|error| explain(&error, chain, anchors, now, files))?;
    let verify = |usage| {
        own.verify_for_usage(algorithms, &roots, intermediates, now, usage, None, None)
            .map(|_| ())
    };
    let verified = verify(KeyUsage::client_auth()).and_then(|()| {
        if accepts_connections {
            verify(KeyUsage::server_auth())
        } else {
            Ok(())
        }
    });
    verified.map_err(|error| explain(&error, chain, anchors, now, files))?;
    // Peers reject the whole chain if any certificate in it has expired, even an unnecessary one.
    let is_valid = |der: &CertificateDer<'_>| validity(der).is_some_and(|validity| validity.contains(now));
    let mut first = true;
    chain.retain(|der| std::mem::take(&mut first) || is_valid(der));
    Ok(())
}
