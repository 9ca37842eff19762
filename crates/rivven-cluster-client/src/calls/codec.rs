//! Bodies of typed calls: [MessagePack](https://msgpack.org), with the names of fields and variants, by `rmp-serde`.
//!
//! Types that have two forms, such as addresses, take the one for people. serde reads only that one inside of flattened
//! structs and tagged enums.

#[cfg(test)]
mod tests;

use std::io::{self, Read};

use rivven_transport::decode::{DecodeError, MAX_DEPTH, Nesting};
use rmp_serde::{Deserializer, Serializer, decode, encode};
use serde::{
    Deserialize as _, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

/// Capacity of a new body, which most requests and answers do not outgrow.
const FIRST_CAPACITY: usize = 256;

/// Encodes `value`.
pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, encode::Error> {
    let mut body = Vec::with_capacity(FIRST_CAPACITY);
    value.serialize(&mut Serializer::new(&mut body).with_struct_map().with_human_readable())?;
    Ok(body)
}

/// Decodes a value that must fill `body`.
pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    check_depth(body)?;
    let mut input = Input {
        rest: body,
        nesting: Nesting::begin(),
    };
    let value = T::deserialize(&mut Deserializer::new(&mut input).with_human_readable());
    let value = value.map_err(|error| input.explain(&error))?;
    match input.rest.len() {
        0 => Ok(value),
        count => Err(DecodeError::TrailingBytes(count)),
    }
}

/// Checks the depth in a pass of its own, because the library counts an enum only if it does not know that it is one.
fn check_depth(body: &[u8]) -> Result<(), DecodeError> {
    // Each level takes a byte.
    if body.len() <= MAX_DEPTH {
        return Ok(());
    }
    let mut input = Deserializer::from_read_ref(body);
    input.set_max_depth(MAX_DEPTH + 1);
    match IgnoredAny::deserialize(&mut input) {
        Ok(IgnoredAny) => Ok(()),
        Err(decode::Error::DepthLimitExceeded) => Err(DecodeError::TooDeep),
        Err(error) => Err(DecodeError::Malformed(error.to_string())),
    }
}

/// Body that fails to be read once its decoding has used too much of the stack.
struct Input<'a> {
    rest: &'a [u8],
    nesting: Nesting,
}

impl Input<'_> {
    fn explain(&self, error: &decode::Error) -> DecodeError {
        match self.nesting.is_too_deep() {
            true => DecodeError::TooDeep,
            false => DecodeError::Malformed(error.to_string()),
        }
    }
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.nesting.enter() {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.nesting.leave();
        self.rest.read(buffer)
    }
}
