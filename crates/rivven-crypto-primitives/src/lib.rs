//! Hashes, authenticated encryption and random bytes, without TLS.
//!
//! Part of `rivven-crypto`, which re-exports it.

mod aead;
mod digest;
mod random;

pub use aead::{AeadKey, NotAuthentic, TooLong};
pub use digest::{Sha256, TooMuchOutput, hkdf_sha256, sha256};
pub use random::{EntropyError, random_bytes};
