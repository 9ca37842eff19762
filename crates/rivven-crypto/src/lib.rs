//! Cryptography of the workspace: TLS provider, QUIC integration, keys and authenticated encryption.
//!
//! Only this crate and `rivven-crypto-primitives` use a cryptographic library directly. No other crate enables
//! cryptographic features of quinn, rustls or rcgen. This crate opens no sockets or files.

mod cipher;
mod pem;
mod private_key;
mod provider;
mod quic;
mod signing;
#[cfg(test)]
mod testing;
mod tls;

pub use pem::{boundaries_on_lines, certificate_pem};
pub use private_key::{KeyFormatError, PrivateKey, PrivateKeyError};
pub use provider::{NotForQuic, Provider, ProviderError};
pub use quic::Negotiated;
pub use rivven_crypto_primitives::{
    AeadKey, EntropyError, NotAuthentic, Sha256, TooLong, TooMuchOutput, hkdf_sha256, random_bytes, sha256,
};
pub use signing::{KeyKind, SigningKey};
