//! Bodies of typed calls: [MessagePack](https://msgpack.org), with the names of fields and variants, by `rmp-serde`.
//!
//! Types that have two forms, such as addresses, take the one for people. serde reads only that one inside of flattened
//! structs and tagged enums.

mod strict;
#[cfg(test)]
mod tests;

use rivven_transport::decode::DecodeError;
use rmp_serde::{Deserializer, Serializer, decode, encode};
use serde::{Deserialize as _, Serialize, de::DeserializeOwned};

use self::strict::{Progress, Strict};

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
    let mut input = Deserializer::from_read_ref(body).with_human_readable();
    let progress = Progress::begin();
    let value =
        T::deserialize(Strict::new(&mut input, &progress)).map_err(|error| progress.explain(&error))?;
    // The library does not tell its position, so only a further read finds the end.
    match bool::deserialize(&mut input) {
        Err(decode::Error::InvalidMarkerRead(_)) => Ok(value),
        _ => Err(DecodeError::Malformed("bytes follow the value".into())),
    }
}
