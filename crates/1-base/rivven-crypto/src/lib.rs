//! Cryptography of the workspace: hashes and authenticated encryption, and with the feature `tls` also the TLS
//! provider, its QUIC integration and keys.
//!
//! Only this crate uses a cryptographic library directly. No other crate enables cryptographic features of quinn, rustls
//! or rcgen. This crate opens no sockets or files.

mod aead;
#[cfg(feature = "tls")]
mod cipher;
mod digest;
#[cfg(feature = "tls")]
mod pem;
#[cfg(feature = "tls")]
mod private_key;
#[cfg(feature = "tls")]
mod provider;
#[cfg(feature = "tls")]
mod quic;
mod random;
#[cfg(feature = "tls")]
mod signing;
#[cfg(test)]
#[cfg(feature = "tls")]
mod testing;
#[cfg(feature = "tls")]
mod tls;

pub use aead::{AeadKey, NotAuthentic, TooLong};
pub use digest::{Sha256, TooMuchOutput, hkdf_sha256, sha256};
pub use random::{EntropyError, random_bytes};
#[cfg(feature = "tls")]
pub use {
    pem::{boundaries_on_lines, certificate_pem},
    private_key::{KeyFormatError, PrivateKey, PrivateKeyError},
    provider::{NotForQuic, Provider, ProviderError},
    quic::Negotiated,
    signing::{KeyKind, SigningKey},
};
