//! Base32 (RFC 4648, section 6) in lower case and without padding, for secrets that people copy.

use data_encoding::BASE32_NOPAD;
use zeroize::Zeroizing;

/// Reason why digits cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Base32Error {
    /// Position of a character that is not a digit, from 0.
    Character(usize),
    /// Digits are missing, or unused bits are not zero.
    Damaged,
}

/// Encodes `bytes` after `prefix`.
pub(crate) fn encode(prefix: &str, bytes: &[u8]) -> Zeroizing<String> {
    // Allocated once: growing the buffer would leave copies of the secret in memory that are not wiped.
    let mut text = Zeroizing::new(String::with_capacity(
        prefix.len() + BASE32_NOPAD.encode_len(bytes.len()),
    ));
    BASE32_NOPAD.encode_append(bytes, &mut text);
    text.make_ascii_lowercase();
    text.insert_str(0, prefix);
    text
}

/// Decodes the digits that [`encode`] writes after its prefix, also in upper case. Accepts one text for each value:
/// unused bits are zero.
pub(crate) fn decode(digits: &str) -> Result<Zeroizing<Vec<u8>>, Base32Error> {
    // A wrong character is named even if digits are missing too.
    let is_digit = |digit: u8| digit.is_ascii_alphabetic() || (b'2'..=b'7').contains(&digit);
    if let Some(at) = digits.bytes().position(|digit| !is_digit(digit)) {
        return Err(Base32Error::Character(at));
    }
    let digits = Zeroizing::new(digits.to_ascii_uppercase());
    let len = BASE32_NOPAD.decode_len(digits.len());
    let mut bytes = Zeroizing::new(vec![0; len.map_err(|_| Base32Error::Damaged)?]);
    let decoded = BASE32_NOPAD.decode_mut(digits.as_bytes(), &mut bytes);
    decoded.map(|_| bytes).map_err(|_| Base32Error::Damaged)
}
