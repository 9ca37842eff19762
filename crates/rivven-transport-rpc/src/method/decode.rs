//! Decodes untrusted [postcard](https://docs.rs/postcard) data from a caller, with a limit on the depth of nesting.
//!
//! A size limit alone does not protect the stack. A recursive type needs only one byte for each level of nesting, so a
//! small request can overflow the stack, which aborts the process.
//!
//! The [`Router`](crate::Router) decodes every request with this module. Also use it in a handler that decodes bytes
//! from inside a request.
//!
//! ```
//! use rivven_transport::decode::{self, DecodeError};
//!
//! #[derive(Debug, serde::Deserialize)]
//! enum Filter {
//!     All,
//!     Not(Box<Filter>),
//! }
//!
//! assert!(decode::exact::<Filter>(&[1, 1, 0]).is_ok());
//! assert!(matches!(decode::exact::<Filter>(&[1; 100_000]), Err(DecodeError::TooDeep)));
//! ```

mod deserializer;
mod error;
mod nesting;
mod shape;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use rivven_types::internal::encoding;
use serde::Deserialize;

use self::deserializer::Limited;

pub use self::error::{DecodeError, MAX_DEPTH};
#[doc(hidden)]
pub use self::{nesting::Nesting, shape::shape_of};

/// Decodes the value at the start of `bytes`, and ignores what follows it.
///
/// # Errors
/// [`DecodeError::TooDeep`] or [`DecodeError::Malformed`].
pub fn prefix<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    checked(bytes, None)
}

/// Like [`prefix`], but refuses a value that its sender has written with other types. `shape` is [`shape_of`] that value,
/// if the sender has told it.
///
/// # Errors
/// As [`prefix`], and [`DecodeError::OtherTypes`].
#[doc(hidden)]
pub fn checked<'de, T: Deserialize<'de>>(bytes: &'de [u8], shape: Option<u32>) -> Result<T, DecodeError> {
    let mut input = Limited::new(bytes);
    let value = T::deserialize(&mut input).map_err(|error| input.explain(error))?;
    match shape.is_none_or(|written| written == input.shape()) {
        true => Ok(value),
        false => Err(DecodeError::OtherTypes),
    }
}

/// Bytes that follow the answer to a request with a shape: the shape of the answer.
pub(crate) const SHAPE_BYTES: usize = size_of::<u32>();

/// Appends its `shape` to an encoded answer.
pub(crate) fn with_shape(answer: Bytes, shape: u32) -> Bytes {
    let mut answer = Vec::from(answer);
    answer.extend(shape.to_be_bytes());
    answer.into()
}

/// Decodes the answer to a request that was sent with its shape. The shape of the answer follows it, unless the peer knows no
/// shapes.
///
/// # Errors
/// [`DecodeError::Malformed`] or [`DecodeError::OtherTypes`].
#[doc(hidden)]
pub fn answer<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    let mut input = Limited::new(bytes);
    match T::deserialize(&mut input).map_err(|error| input.explain(error)) {
        Ok(value) if input.remaining() == 0 => Ok(value),
        Ok(value) if input.remaining() == SHAPE_BYTES && bytes.ends_with(&input.shape().to_be_bytes()) => {
            Ok(value)
        }
        Ok(_) => Err(DecodeError::OtherTypes),
        // Answers come from nodes, so their depth has no limit.
        Err(DecodeError::TooDeep) => {
            encoding::from_bytes(bytes).map_err(|error| DecodeError::Malformed(error.to_string()))
        }
        Err(error) => Err(error),
    }
}

/// Decodes a value that must fill `bytes`.
///
/// # Errors
/// Any [`DecodeError`].
pub fn exact<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    let mut input = Limited::new(bytes);
    let value = T::deserialize(&mut input).map_err(|error| input.explain(error))?;
    match input.remaining() {
        0 => Ok(value),
        count => Err(DecodeError::TrailingBytes(count)),
    }
}
