//! [`Shape`]: a checksum of the types with which a value is written, or read.
//!
//! postcard does not write types. So the bytes of the `i64` 500 are also those of the `u64` 1,000. A caller sends the
//! checksum of the types that it has written, and the node compares it with that of the types that it has read.
//!
//! The checksum covers one value, and only what gives its bytes their meaning. Names, further variants, wider integers,
//! and the grouping of fields into structs or tuples do not change it.

use std::fmt;

use serde::{Serialize, ser};

/// Meaning of the next bytes of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// Length of a text, a list or a byte string.
    Length = 1,
    MapLength = 2,
    Byte = 3,
    SignedByte = 4,
    Unsigned = 5,
    Signed = 6,
    Bool = 7,
    F32 = 8,
    F64 = 9,
    OptionTag = 10,
    Variant = 11,
}

/// Checksum of the tokens of a value so far: FNV-1a with 32 bits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) checksum: u32,
    /// Whether only bytes have followed the last length. They add nothing, so a byte string equals a list of bytes.
    follows_length: bool,
}

impl Shape {
    pub(super) const EMPTY: Self = Self {
        checksum: 0x811c_9dc5,
        follows_length: false,
    };

    #[inline]
    pub(super) const fn add(&mut self, token: Token) {
        if matches!(token, Token::Byte) && self.follows_length {
            return;
        }
        self.follows_length = matches!(token, Token::Length);
        self.checksum = (self.checksum ^ token as u32).wrapping_mul(0x0100_0193);
    }
}

/// Checksum of the types with which `value` is written, for [`checked`](super::checked).
pub fn shape_of<T: Serialize + ?Sized>(value: &T) -> u32 {
    let mut shape = Shape::EMPTY;
    // A value that fails here cannot be encoded either.
    let _ = value.serialize(&mut shape);
    shape.checksum
}

/// Methods of a serializer that add at most one token, and return `$result`.
macro_rules! add_token {
    ($($method:ident($($argument:ty),*) $(-> $token:ident)?;)* => $output:ty, $result:path) => {$(
        #[inline]
        fn $method(self $(, _: $argument)*) -> Result<$output, fmt::Error> {
            $(self.add(Token::$token);)?
            Ok($result(self))
        }
    )*};
}

impl ser::Serializer for &mut Shape {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    add_token! {
        serialize_bool(bool) -> Bool;
        serialize_u8(u8) -> Byte;
        serialize_u16(u16) -> Unsigned;
        serialize_u32(u32) -> Unsigned;
        serialize_u64(u64) -> Unsigned;
        serialize_u128(u128) -> Unsigned;
        serialize_i8(i8) -> SignedByte;
        serialize_i16(i16) -> Signed;
        serialize_i32(i32) -> Signed;
        serialize_i64(i64) -> Signed;
        serialize_i128(i128) -> Signed;
        serialize_f32(f32) -> F32;
        serialize_f64(f64) -> F64;
        serialize_char(char) -> Length;
        serialize_str(&str) -> Length;
        serialize_bytes(&[u8]) -> Length;
        serialize_none() -> OptionTag;
        serialize_unit();
        serialize_unit_struct(&'static str);
        serialize_unit_variant(&'static str, u32, &'static str) -> Variant;
        => (), end
    }

    add_token! {
        serialize_seq(Option<usize>) -> Length;
        serialize_map(Option<usize>) -> MapLength;
        serialize_tuple(usize);
        serialize_tuple_struct(&'static str, usize);
        serialize_struct(&'static str, usize);
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> Variant;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> Variant;
        => Self, std::convert::identity
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> fmt::Result {
        self.add(Token::OptionTag);
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> fmt::Result {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> fmt::Result {
        self.add(Token::Variant);
        value.serialize(self)
    }

    fn collect_str<T: fmt::Display + ?Sized>(self, _: &T) -> fmt::Result {
        self.serialize_str("")
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Result of a value without parts.
const fn end(_: &mut Shape) {}

/// Containers add the tokens of their parts, and none at their end.
macro_rules! add_parts {
    ($($container:ident { $($method:ident($($name:ty)?)),+ })*) => {$(
        impl ser::$container for &mut Shape {
            type Ok = ();
            type Error = fmt::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? part: &T) -> fmt::Result {
                part.serialize(&mut **self)
            })+

            fn end(self) -> fmt::Result {
                Ok(())
            }
        }
    )*};
}

add_parts! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key(), serialize_value() }
    SerializeStruct { serialize_field(&'static str) }
    SerializeStructVariant { serialize_field(&'static str) }
}
