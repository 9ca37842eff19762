//! Certificate signing requests (PKCS #10, RFC 2986), which prove possession of a private key.

use rcgen::{CertificateParams, DistinguishedName, PublicKeyData, SignatureAlgorithm};
use rivven_crypto::{KeyKind, PrivateKey, Provider, SigningKey, sha256};
use rustls_pki_types::{AlgorithmIdentifier, alg_id};

use super::{
    HostName, IdentityError,
    x509::{PublicKey, Request},
};

/// Longest accepted request in bytes. Requests of this project have about 200, plus their hosts.
pub const MAX_REQUEST: usize = 4 << 10;

/// Supported kind of key.
struct SupportedKey {
    kind: KeyKind,
    /// Length of a public key in bytes; of P-256, the uncompressed point (SEC 1, section 2.3.3).
    len: usize,
    /// Algorithm identifier of the key.
    key: AlgorithmIdentifier,
    /// Algorithm identifier of its signatures.
    signature: AlgorithmIdentifier,
}

const KINDS: [SupportedKey; 2] = [
    SupportedKey {
        kind: KeyKind::Ed25519,
        len: 32,
        key: alg_id::ED25519,
        signature: alg_id::ED25519,
    },
    SupportedKey {
        kind: KeyKind::P256,
        len: 65,
        key: alg_id::ECDSA_P256,
        signature: alg_id::ECDSA_SHA256,
    },
];

/// Creates a signing request, DER, for `key`. It contains no name: the authority decides on the name.
///
/// # Errors
/// The key cannot sign.
pub fn make(key: &SigningKey) -> Result<Vec<u8>, IdentityError> {
    for_hosts(key, &[])
}

/// [`make`] for a member whose certificate is to name `hosts`.
pub(crate) fn for_hosts(key: &SigningKey, hosts: &[HostName]) -> Result<Vec<u8>, IdentityError> {
    let mut params = CertificateParams::default();
    params.subject_alt_names = hosts.iter().filter_map(HostName::alt_name).collect();
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(key).map_err(issue_error)?;
    Ok(request.der().to_vec())
}

/// [`for_hosts`] for the key of an existing certificate, which may be of an unsupported kind.
pub(super) fn of(key: &PrivateKey, hosts: &[HostName]) -> Result<Vec<u8>, IdentityError> {
    let key = key.signing_key().map_err(|_| IdentityError::KeyNotCertified)?;
    for_hosts(&key, hosts)
}

pub(super) fn issue_error(error: impl std::fmt::Display) -> IdentityError {
    IdentityError::Issue {
        cause: error.to_string(),
    }
}

/// SHA-256 of the public key in a signing request, DER, after verification of its signature.
///
/// # Errors
/// [`IdentityError::BadRequest`].
pub fn request_key(request: &[u8]) -> Result<[u8; 32], IdentityError> {
    ProvenKey::read(request).map(|key| key.hash())
}

/// Public key whose possession a signing request has proven.
#[derive(Debug)]
pub(super) struct ProvenKey {
    kind: KeyKind,
    public: Vec<u8>,
    /// Hosts that the request asks for.
    pub(super) hosts: Vec<HostName>,
}

impl ProvenKey {
    /// Key of a certificate, for which it was proven before. `None` for other kinds of keys.
    pub(super) fn certified(key: &PublicKey) -> Option<Self> {
        let known = KINDS
            .into_iter()
            .find(|known| key.algorithm == known.key.as_ref() && key.bytes.len() == known.len)?;
        Some(Self {
            kind: known.kind,
            public: key.bytes.clone(),
            hosts: Vec::new(),
        })
    }

    fn hash(&self) -> [u8; 32] {
        sha256(&self.public)
    }

    /// Reads the key and the hosts in `request`, and verifies its signature. Ignores all other fields.
    pub(super) fn read(request: &[u8]) -> Result<Self, IdentityError> {
        let bad = |cause| IdentityError::BadRequest { cause };
        if request.len() > MAX_REQUEST {
            return Err(bad("it is too long"));
        }
        let parsed = Request::read(request).map_err(|_| bad("it is not PKCS #10"))?;
        let public = parsed.key.bytes;
        let provider = Provider::default();
        let algorithms = provider.tls().signature_verification_algorithms.all;
        let by = |known: &SupportedKey| parsed.algorithm.starts_with(known.signature.as_ref());
        let Some(known) = KINDS.into_iter().find(by) else {
            return Err(bad("it is not signed with Ed25519, or with ECDSA and SHA-256"));
        };
        let verifier = algorithms.iter().find(|algorithm| {
            algorithm.public_key_alg_id() == known.key && algorithm.signature_alg_id() == known.signature
        });
        let signed = verifier.is_some_and(|verifier| {
            verifier
                .verify_signature(&public, &parsed.info, &parsed.signature)
                .is_ok()
        });
        // The key's algorithm identifier must match completely, including the curve of P-256. Each key must
        // have one encoding only, because a join token is bound to the key's hash.
        if signed && public.len() == known.len && parsed.key.algorithm == known.key.as_ref() {
            return Ok(Self {
                kind: known.kind,
                public,
                hosts: parsed.hosts,
            });
        }
        Err(bad("it is not signed by the Ed25519 or P-256 key it is for"))
    }
}

/// Whether `signature` of `message` was made with `key`, which is Ed25519 or P-256.
pub(super) fn is_signature(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    let Some(known) = KINDS
        .into_iter()
        .find(|known| key.algorithm == known.key.as_ref())
    else {
        return false;
    };
    let provider = Provider::default();
    let algorithms = provider.tls().signature_verification_algorithms.all;
    let verifier = algorithms.iter().find(|algorithm| {
        algorithm.public_key_alg_id() == known.key && algorithm.signature_alg_id() == known.signature
    });
    verifier.is_some_and(|verifier| verifier.verify_signature(&key.bytes, message, signature).is_ok())
}

impl PublicKeyData for ProvenKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self.kind {
            KeyKind::Ed25519 => &rcgen::PKCS_ED25519,
            KeyKind::P256 => &rcgen::PKCS_ECDSA_P256_SHA256,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_altered_certificate_request_is_refused() {
        for kind in [KeyKind::Ed25519, KeyKind::P256] {
            proves(&SigningKey::generate_of(kind).unwrap());
        }
    }

    fn proves(key: &SigningKey) {
        let request = make(key).unwrap();
        let read = ProvenKey::read(&request).unwrap();
        assert_eq!((read.kind, &read.public[..]), (key.kind(), key.public_key()));
        let mut refused = 0;
        let len = request.len();
        for at in 0..len {
            let mut altered = request.clone();
            altered[at] ^= 1;
            match ProvenKey::read(&altered) {
                Ok(read) => assert_eq!(read.public, *key.public_key(), "byte {at}"),
                Err(error) => {
                    assert_eq!(error.code(), "bad-certificate-request");
                    refused += 1;
                }
            }
        }
        // A few bits of the DER encoding outside the key can change without effect.
        assert!(refused >= len - 4, "{refused} of {len}");
        let longer = [&request[..], &[0]].concat();
        assert!(ProvenKey::read(&longer).is_err());
        assert!(ProvenKey::read(&vec![0x30; MAX_REQUEST + 1]).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            prop_assert!(ProvenKey::read(&bytes).is_err());
        }
    }
}
