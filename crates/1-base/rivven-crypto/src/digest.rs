//! SHA-256 and HKDF-SHA256.

use hkdf::Hkdf;
use sha2::Digest;

/// SHA-256 of `data` (FIPS 180-4).
#[must_use]
pub fn sha256(data: &[u8]) -> [u8; 32] {
    sha2::Sha256::digest(data).into()
}

/// SHA-256 of data that arrives in parts.
#[derive(Clone, Debug, Default)]
pub struct Sha256(sha2::Sha256);

impl Sha256 {
    /// Adds the next part.
    pub fn update(&mut self, part: &[u8]) {
        self.0.update(part);
    }

    /// Digest of all parts.
    #[must_use]
    pub fn finish(self) -> [u8; 32] {
        self.0.finalize().into()
    }
}

/// HKDF-SHA256 (RFC 5869): derives a key from `secret`, `salt` and all parts of `info`.
///
/// The parts of `info` are concatenated. Give them fixed lengths, or a separator that no part contains.
///
/// # Errors
/// [`TooMuchOutput`] if `out` is longer than 255 × 32 bytes; `out` is then unchanged.
pub fn hkdf_sha256(salt: &[u8], secret: &[u8], info: &[&[u8]], out: &mut [u8]) -> Result<(), TooMuchOutput> {
    Hkdf::<sha2::Sha256>::new(Some(salt), secret)
        .expand_multi_info(info, out)
        .map_err(|_| TooMuchOutput)
}

/// The requested output is longer than RFC 5869 permits. Request less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("HKDF-SHA256 yields at most 8160 bytes")]
pub struct TooMuchOutput;

#[cfg(test)]
mod tests {
    use super::*;

    /// FIPS 180-4 example: one block.
    #[test]
    fn sha256_of_abc() {
        assert_eq!(sha256(b"abc")[..4], [0xba, 0x78, 0x16, 0xbf]);
        let mut parts = Sha256::default();
        parts.update(b"a");
        parts.update(b"bc");
        assert_eq!(parts.finish(), sha256(b"abc"));
    }

    /// RFC 5869, appendix A.1.
    #[test]
    fn hkdf_matches_the_first_test_case_of_the_rfc() {
        let salt: Vec<u8> = (0..=0x0c).collect();
        let info: Vec<u8> = (0xf0..=0xf9).collect();
        let mut okm = [0; 42];
        hkdf_sha256(&salt, &[0x0b; 22], &[&info[..4], &info[4..]], &mut okm).unwrap();
        assert_eq!(okm[..8], [0x3c, 0xb2, 0x5f, 0x25, 0xfa, 0xac, 0xd5, 0x7a]);
        assert_eq!(okm[38..], [0x87, 0x18, 0x58, 0x65]);
        assert_eq!(
            hkdf_sha256(&salt, &[1], &[], &mut vec![0; 8161]),
            Err(TooMuchOutput)
        );
    }
}
