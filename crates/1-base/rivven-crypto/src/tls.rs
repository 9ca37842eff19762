//! Pure Rust cryptography for TLS 1.3: RustCrypto and dalek, adapted to the traits of rustls.

mod exchange;
mod hash;
mod record;
mod rsa;
mod sign;
mod suites;
#[cfg(test)]
mod tests;
mod verify;
#[cfg(test)]
mod wiped;

use rustls::crypto::{CryptoProvider, GetRandomFailed, SecureRandom};

/// Creates the provider. Cipher suites, key exchanges and signatures are sorted by preference.
pub(crate) fn provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: suites::preferred(),
        kx_groups: vec![&exchange::X25519_ML_KEM_768, &exchange::X25519],
        signature_verification_algorithms: verify::ALGORITHMS,
        secure_random: &OsRandom,
        key_provider: &sign::Keys,
    }
}

/// Random generator of the operating system, without any other source.
#[derive(Debug)]
struct OsRandom;

impl SecureRandom for OsRandom {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        getrandom::fill(bytes).map_err(|_| GetRandomFailed)
    }
}
