//! Decoding of [postcard](https://docs.rs/postcard) that comes from a caller, with a limit of depth.
//!
//! A limit of bytes does not bound the stack: a recursive type takes one byte for each level, and a stack overflow
//! aborts the process. The [`Router`](crate::Router) decodes every request with this module. Use it too where a
//! handler decodes bytes that a request carries.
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
#[cfg(test)]
mod tests;

use serde::Deserialize;

use self::deserializer::Limited;

pub use self::error::{DecodeError, MAX_DEPTH};

/// Decodes the value at the start of `bytes`, and ignores what follows it.
///
/// # Errors
/// [`DecodeError::TooDeep`] or [`DecodeError::Malformed`].
pub fn prefix<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    let mut input = Limited::new(bytes);
    T::deserialize(&mut input).map_err(|error| input.explain(&error))
}

/// Decodes a value that must fill `bytes`.
///
/// # Errors
/// Any [`DecodeError`].
pub fn exact<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    let mut input = Limited::new(bytes);
    let value = T::deserialize(&mut input).map_err(|error| input.explain(&error))?;
    match input.remaining() {
        0 => Ok(value),
        count => Err(DecodeError::TrailingBytes(count)),
    }
}
