//! Bodies of typed calls: [CBOR](https://www.rfc-editor.org/rfc/rfc8949), with the names of fields and variants.
//!
//! The crate `cbor4ii` writes and reads the items. This module maps serde's types to them, because the mapping of that crate
//! changes some values: `Some(None)` becomes `None`, the `null` of JSON becomes `[]`, and a variant that has gained a value
//! takes the item behind it.
//!
//! | Type | Item |
//! |---|---|
//! | boolean, number, text, byte string, list, map | the item of that kind |
//! | tuple | a list of exactly its length |
//! | struct, also one without fields | a map from the names of its fields |
//! | newtype struct | its value |
//! | `None`, `()` | `null` |
//! | `Some` | its value, behind the tag 6 if that is `null` or has the tag 6 |
//! | variant without a value | its name |
//! | other variant | the tag 7, and a map from its name to its value |
//!
//! Types that have two forms, such as addresses, take the one for people. serde reads only that one inside of flattened
//! structs and tagged enums.

mod error;
mod kind;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

use serde::{Deserialize, Serialize};

use self::{error::Error, reader::Reader, writer::Writer};

/// The item `null`.
const NULL: u8 = 0xf6;

/// Tag 6, which tells `Some(None)` from `None`.
const SOME: u8 = 0xc6;

/// Tag 7, which tells a variant from a struct with one field.
const VARIANT: u8 = 0xc7;

/// Capacity of a new body, which most requests and answers do not outgrow.
const FIRST_CAPACITY: usize = 256;

/// Encodes `value`.
pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    let mut writer = Writer(Vec::with_capacity(FIRST_CAPACITY));
    value.serialize(&mut writer)?;
    Ok(writer.0)
}

/// Decodes a value that must fill `bytes`.
pub(super) fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, Error> {
    let mut reader = Reader::new(bytes);
    let value = T::deserialize(&mut reader)?;
    reader.finish()?;
    Ok(value)
}
