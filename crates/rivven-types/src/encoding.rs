//! The binary encoding of messages and files: postcard, with errors that say in words what is wrong.
//!
//! postcard's own errors print only the name of their variant, such as `Pop`. Ours reach callers and operators.

use alloc::vec::Vec;
use core::{convert::Infallible, fmt};

use postcard::{DecodeError, DeserializerError, SerializerError, ser_flavors::Flavor};
use serde::{Deserialize, Serialize};

/// Bytes that an output keeps free when it grows.
const SPARE_BYTES: usize = 32;

/// Reason why a value cannot be encoded or decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Error(&'static str);

impl Error {
    /// The input continues after the value.
    pub const TRAILING_BYTES: Self = Self("bytes follow the last known field");
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.0)
    }
}

impl core::error::Error for Error {}

impl<Pop, Finalize> From<DeserializerError<Pop, Finalize>> for Error {
    fn from(error: DeserializerError<Pop, Finalize>) -> Self {
        Self(match error {
            DeserializerError::Decode(DecodeError::Pop(_)) => "the bytes end before the value does",
            DeserializerError::Decode(DecodeError::BadVarint) => "a number is too large for its type",
            DeserializerError::Decode(DecodeError::BadBool) => "a boolean is neither 0 nor 1",
            DeserializerError::Decode(DecodeError::BadOption) => "the tag of an option is neither 0 nor 1",
            DeserializerError::Decode(DecodeError::BadUtf8) => "a text is not UTF-8",
            DeserializerError::Decode(DecodeError::BadChar) => "a character is not valid",
            DeserializerError::UnsupportedDeserAny
            | DeserializerError::UnsupportedDeserIdent
            | DeserializerError::UnsupportedDeserIgnoredAny => {
                "the type needs a self-describing format, and postcard is none"
            }
            _ => "a variant is unknown, or a value is not valid for its type",
        })
    }
}

impl<Push, Finalize> From<SerializerError<Push, Finalize>> for Error {
    fn from(error: SerializerError<Push, Finalize>) -> Self {
        Self(match error {
            SerializerError::SeqLengthUnknown => "a list or map does not know its length in advance",
            SerializerError::PushError(_) => "the buffer is too small",
            _ => "`serialize` of the type has failed",
        })
    }
}

/// Output with room for the small fields that follow a long one. A plain `Vec` is exactly full after a long field, so the
/// next byte would move it to twice the memory.
struct Output(Vec<u8>);

impl Flavor for Output {
    type Output = Vec<u8>;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        if bytes.len() > self.0.spare_capacity_mut().len() {
            self.0.reserve(bytes.len() + SPARE_BYTES);
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn finalize(self) -> Result<Vec<u8>, Infallible> {
        Ok(self.0)
    }
}

/// Encodes `value`.
///
/// # Errors
/// The type fails to serialize itself, or has a list or map of unknown length.
pub fn to_vec<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    append(value, Vec::new())
}

/// Encodes `value` behind `prefix`.
///
/// # Errors
/// As [`to_vec`].
pub fn append<T: Serialize + ?Sized>(value: &T, prefix: Vec<u8>) -> Result<Vec<u8>, Error> {
    Ok(postcard::serialize_with_flavor(value, Output(prefix))?)
}

/// Decodes a value from the start of `bytes`, and ignores the rest.
///
/// # Errors
/// The bytes do not begin with a value of this type.
pub fn from_bytes<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Error> {
    Ok(postcard::from_bytes(bytes)?)
}

/// Decodes a value from the start of `bytes`, and returns it with the rest.
///
/// # Errors
/// As [`from_bytes`].
pub fn take_from_bytes<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), Error> {
    Ok(postcard::take_from_bytes(bytes)?)
}

#[cfg(test)]
mod tests {
    use alloc::{
        string::{String, ToString},
        vec,
    };

    use super::*;

    fn cause<T: for<'a> Deserialize<'a> + fmt::Debug>(bytes: &[u8]) -> String {
        from_bytes::<T>(bytes).unwrap_err().to_string()
    }

    #[test]
    fn an_error_says_in_words_what_is_wrong_with_the_bytes() {
        assert_eq!(cause::<u32>(&[0x80]), "the bytes end before the value does");
        assert_eq!(cause::<u16>(&[0xff; 4]), "a number is too large for its type");
        assert_eq!(cause::<bool>(&[2]), "a boolean is neither 0 nor 1");
        assert_eq!(cause::<String>(&[1, 0xff]), "a text is not UTF-8");
        assert!(cause::<Result<u8, u8>>(&[2, 0]).starts_with("a variant is unknown"));
        assert!(cause::<serde::de::IgnoredAny>(&[0]).contains("self-describing"));
    }

    #[test]
    fn numbers_behind_a_long_field_do_not_double_its_memory() {
        let encoded = to_vec(&("x".repeat(100_000), u64::MAX, true)).unwrap();
        assert!(encoded.capacity() <= encoded.len() + SPARE_BYTES);
    }

    #[test]
    fn a_value_is_appended_behind_its_prefix() {
        assert_eq!(append(&300_u32, vec![7]), Ok(vec![7, 0xac, 0x02]));
    }
}
