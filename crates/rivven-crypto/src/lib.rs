//! Cryptography of the workspace: TLS provider, QUIC integration, keys and authenticated encryption.
//!
//! No other crate uses a cryptographic library directly, or enables cryptographic features of quinn, rustls or rcgen.
//! This crate opens no sockets or files.

mod aead;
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
mod testing;
#[cfg(feature = "tls")]
mod tls;

pub use aead::{AeadKey, NotAuthentic, TooLong};
pub use digest::{Sha256, TooMuchOutput, hkdf_sha256, sha256};
#[cfg(feature = "tls")]
pub use pem::{boundaries_on_lines, certificate_pem};
#[cfg(feature = "tls")]
pub use private_key::{KeyFormatError, PrivateKey, PrivateKeyError};
#[cfg(feature = "tls")]
pub use provider::{NotForQuic, Provider, ProviderError};
#[cfg(feature = "quic")]
pub use quic::Negotiated;
pub use random::{EntropyError, random_bytes};
#[cfg(feature = "tls")]
pub use signing::{KeyKind, SigningKey};
