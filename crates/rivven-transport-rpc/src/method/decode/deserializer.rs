//! [`Limited`]: a postcard deserializer that limits the depth of nesting.
//!
//! The postcard crate reads all primitive values. This module reads only the containers, following the section "Serde
//! Data Model Types" of the postcard specification.
//!
//! The alternative is to wrap postcard's own deserializer. That would need a wrapper for every visitor, which would
//! double the generic code for each type.

use std::convert::Infallible;

use postcard::{DeserializerError, UnexpectedEnd, de_flavors::Slice};
use rivven_types::internal::encoding;
use serde::{
    Deserialize,
    de::{self, DeserializeSeed, Visitor, value::U32Deserializer},
};

use super::{
    error::DecodeError,
    nesting::Nesting,
    shape::{Shape, Token},
};

type Error = DeserializerError<UnexpectedEnd, Infallible>;

/// Number of list elements that a value may have beyond one per byte of input. This allowance is for zero-sized
/// elements such as `()`, which take no bytes.
const MAX_EMPTY_ELEMENTS: usize = 1 << 16;

/// Input that is being decoded.
pub(super) struct Limited<'de> {
    rest: &'de [u8],
    nesting: Nesting,
    /// Types that were read so far.
    shape: Shape,
    /// Total number of elements that the lists and maps in the rest of the input may still have.
    ///
    /// The initial value is the length of the input plus `MAX_EMPTY_ELEMENTS`. That is enough for valid input, because
    /// every element takes at least one byte unless it is zero-sized. The limit keeps a forged length prefix from
    /// costing time or memory out of proportion to the input.
    elements_left: usize,
}

impl<'de> Limited<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Self {
            rest: bytes,
            nesting: Nesting::begin(),
            shape: Shape::EMPTY,
            elements_left: bytes.len().saturating_add(MAX_EMPTY_ELEMENTS),
        }
    }

    pub(super) const fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(super) const fn shape(&self) -> u32 {
        self.shape.checksum
    }

    /// Converts an `error` from decoding this input into a `DecodeError` that names the real cause.
    pub(super) fn explain(&self, error: Error) -> DecodeError {
        // postcard's error type has no variant for the depth.
        match self.nesting.is_too_deep() {
            true => DecodeError::TooDeep,
            false => DecodeError::Malformed(encoding::Error::from(error).to_string()),
        }
    }

    /// Reads a primitive value with postcard's own deserializer.
    fn plain<T>(
        &mut self,
        read: impl FnOnce(&mut postcard::Deserializer<'de, Slice<'de>>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut postcard = postcard::Deserializer::from_bytes(self.rest);
        let value = read(&mut postcard)?;
        self.rest = postcard.finalize()?;
        Ok(value)
    }

    /// Reads the length of a list or map.
    fn length(&mut self, token: Token) -> Result<usize, Error> {
        self.shape.add(token);
        let length = self.plain(|input| usize::deserialize(input))?;
        let left = self.elements_left.checked_sub(length);
        self.elements_left = left.ok_or(postcard::DecodeError::Pop(UnexpectedEnd))?;
        Ok(length)
    }

    fn variant_index(&mut self) -> Result<u32, Error> {
        self.shape.add(Token::Variant);
        self.plain(|input| u32::deserialize(input))
    }

    fn is_some(&mut self) -> Result<bool, Error> {
        self.shape.add(Token::OptionTag);
        match self.plain(|input| u8::deserialize(input))? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(postcard::DecodeError::BadOption.into()),
        }
    }

    fn enter(&mut self) -> Result<(), Error> {
        match self.nesting.enter() {
            true => Ok(()),
            false => Err(de::Error::custom("nested too deeply")),
        }
    }

    /// Ends the level of nesting that [`Self::enter`] began, and returns `value` unchanged.
    const fn leave<T>(&mut self, value: T) -> T {
        self.nesting.leave();
        value
    }

    const fn elements<'a>(&'a mut self, count: usize) -> Elements<'a, 'de> {
        Elements {
            input: self,
            left: count,
        }
    }
}

macro_rules! plain_values {
    ($($method:ident $(-> $token:ident)?;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            $(self.shape.add(Token::$token);)?
            self.plain(|input| input.$method(visitor))
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Limited<'de> {
    type Error = Error;

    plain_values! {
        deserialize_any;
        deserialize_ignored_any;
        deserialize_identifier;
        deserialize_unit;
        deserialize_bool -> Bool;
        deserialize_u8 -> Byte;
        deserialize_u16 -> Unsigned;
        deserialize_u32 -> Unsigned;
        deserialize_u64 -> Unsigned;
        deserialize_u128 -> Unsigned;
        deserialize_i8 -> SignedByte;
        deserialize_i16 -> Signed;
        deserialize_i32 -> Signed;
        deserialize_i64 -> Signed;
        deserialize_i128 -> Signed;
        deserialize_f32 -> F32;
        deserialize_f64 -> F64;
        deserialize_char -> Length;
        deserialize_str -> Length;
        deserialize_string -> Length;
        deserialize_bytes -> Length;
        deserialize_byte_buf -> Length;
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if !self.is_some()? {
            return visitor.visit_none();
        }
        self.enter()?;
        let value = visitor.visit_some(&mut *self);
        self.leave(value)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.enter()?;
        let value = visitor.visit_newtype_struct(&mut *self);
        self.leave(value)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = self.length(Token::Length)?;
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.enter()?;
        let value = visitor.visit_seq(self.elements(length));
        self.leave(value)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = self.length(Token::MapLength)?;
        self.enter()?;
        let value = visitor.visit_map(self.elements(length));
        self.leave(value)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.enter()?;
        let value = visitor.visit_enum(&mut *self);
        self.leave(value)
    }
}

impl<'de> de::EnumAccess<'de> for &mut Limited<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        let index = self.variant_index()?;
        let variant = seed.deserialize(U32Deserializer::<Error>::new(index))?;
        Ok((variant, self))
    }
}

/// The fields of a variant add no level of nesting beyond the level of their enum.
impl<'de> de::VariantAccess<'de> for &mut Limited<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.elements(length))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.elements(fields.len()))
    }
}

/// Elements of a list, fields of a struct, or entries of a map.
struct Elements<'a, 'de> {
    input: &'a mut Limited<'de>,
    left: usize,
}

impl<'de> Elements<'_, 'de> {
    fn next<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<Option<V::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.input).map(Some)
    }

    /// Number of elements for which the visitor may allocate in advance. `None` if the claimed number exceeds the
    /// remaining bytes, so that a false length allocates nothing.
    fn plausible_count(&self) -> Option<usize> {
        (self.left <= self.input.remaining()).then_some(self.left)
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_element_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<Option<V::Value>, Error> {
        self.next(seed)
    }

    fn size_hint(&self) -> Option<usize> {
        self.plausible_count()
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.input)
    }

    fn size_hint(&self) -> Option<usize> {
        self.plausible_count()
    }
}
