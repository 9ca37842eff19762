//! Secret of an API token, which a request to the HTTP API presents.

use std::fmt;

use rivven_crypto::{EntropyError, hkdf_sha256, random_bytes, sha256};
use rivven_types::ClusterId;
use zeroize::Zeroizing;

use crate::base32;

/// Prefix that lets people and secret scanners recognise a token.
const PREFIX: &str = "rivven-api-";

/// Number of random bytes.
const SECRET: usize = 32;

/// Number of bytes of the checksum against typing errors.
const CHECK: usize = 4;

/// Length of a token's text in bytes.
const TEXT: usize = PREFIX.len() + ((SECRET + CHECK) * 8).div_ceil(5);

/// HKDF label that separates these hashes from other uses of a secret.
const DERIVE: &[u8] = b"rivven api token 0";

/// Hash of a secret for one cluster. Does not reveal the secret.
pub type ApiSecretHash = [u8; 32];

/// Secret of an API token: 256 random bits, wiped from memory on drop. The text is `rivven-api-` followed by base32.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiSecret(Zeroizing<[u8; SECRET]>);

impl ApiSecret {
    /// Creates a secret.
    ///
    /// # Errors
    /// The operating system provided no randomness.
    pub fn generate() -> Result<Self, EntropyError> {
        Ok(Self(Zeroizing::new(random_bytes()?)))
    }

    /// Reads the text of a token, without white space around it. `None` if it is not one, or is damaged.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() != TEXT {
            return None;
        }
        let bytes = base32::decode(text.strip_prefix(PREFIX)?).ok()?;
        let (secret, check) = bytes.split_at_checked(SECRET)?;
        let secret = Zeroizing::new(<[u8; SECRET]>::try_from(secret).ok()?);
        (sha256(&secret[..]).get(..CHECK) == Some(check)).then_some(Self(secret))
    }

    /// Text of the token. Secret.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        let check = sha256(&self.0[..]);
        let bytes = Zeroizing::new([&self.0[..], check.get(..CHECK).unwrap_or_default()].concat());
        base32::encode(PREFIX, &bytes)
    }

    /// Hash by which `cluster` knows the token. A token of one cluster is unknown to every other one.
    #[must_use]
    pub fn hash(&self, cluster: ClusterId) -> ApiSecretHash {
        let mut hash = [0; 32];
        // HKDF fails only for outputs above 8,160 bytes.
        let _ = hkdf_sha256(&cluster.to_bytes(), &self.0[..], &[DERIVE], &mut hash);
        hash
    }
}

impl fmt::Debug for ApiSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ApiSecret(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_read_as_it_was_written_and_in_no_other_form() {
        let secret = ApiSecret(Zeroizing::new([7; SECRET]));
        let text = secret.to_text().to_string();
        assert_eq!(text.len(), TEXT);
        assert!(text.starts_with("rivven-api-a4dqobyh"), "{text}");
        assert_eq!(ApiSecret::parse(&text), Some(secret.clone()));
        for wrong in [
            "",
            &text[1..],
            &text[..TEXT - 1],
            &text.replace('4', "5"),
            &format!("{text}a"),
        ] {
            assert_eq!(ApiSecret::parse(wrong), None, "{wrong}");
        }
        let hash = |byte| secret.hash(ClusterId::from_bytes([byte; 16]));
        assert_ne!(hash(1), hash(2));
        assert_eq!(format!("{secret:?}"), "ApiSecret(redacted)");
    }
}
