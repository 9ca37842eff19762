//! Private keys that sign handshakes: Ed25519 (RFC 8032) and ECDSA over P-256 (FIPS 186-5).

use std::sync::Arc;

use rustls::{
    Error, SignatureAlgorithm, SignatureScheme,
    crypto::KeyProvider,
    sign::{self, Signer, public_key_to_spki},
};
use rustls_pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use zeroize::Zeroize;

use crate::{KeyKind, SigningKey};

/// Loads private keys of the supported kinds.
#[derive(Debug)]
pub(super) struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, mut der: PrivateKeyDer<'static>) -> Result<Arc<dyn sign::SigningKey>, Error> {
        let key = SigningKey::from_der(&der);
        der.zeroize();
        let key = key.ok_or_else(|| {
            Error::General("the private key must be Ed25519 or ECDSA P-256, in PKCS #8 or SEC 1".into())
        })?;
        Ok(Arc::new(Key(Arc::new(key))))
    }
}

#[derive(Clone, Debug)]
struct Key(Arc<SigningKey>);

impl sign::SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&self.scheme())
            .then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let algorithm = match self.0.kind() {
            KeyKind::Ed25519 => alg_id::ED25519,
            KeyKind::P256 => alg_id::ECDSA_P256,
        };
        Some(public_key_to_spki(&algorithm, self.0.public_key()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.0.kind() {
            KeyKind::Ed25519 => SignatureAlgorithm::ED25519,
            KeyKind::P256 => SignatureAlgorithm::ECDSA,
        }
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.0.signature(message))
    }

    fn scheme(&self) -> SignatureScheme {
        match self.0.kind() {
            KeyKind::Ed25519 => SignatureScheme::ED25519,
            KeyKind::P256 => SignatureScheme::ECDSA_NISTP256_SHA256,
        }
    }
}
