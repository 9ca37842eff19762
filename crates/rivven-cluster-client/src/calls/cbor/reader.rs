//! [`Reader`]: reads CBOR items as serde's types. It refuses an item of another kind than the type asks for.

use std::convert::Infallible;

use cbor4ii::core::{
    dec::{self, Decode, IgnoredAny, Read as _, Reference},
    types::{Array, Bytes, Map},
};
use rivven_transport::decode::{DecodeError, Nesting};
use serde::de::{self, DeserializeSeed, Deserializer as _, Visitor};

use super::{error::Error, kind::Kind};

/// Body that is being read.
pub(super) struct Reader<'de> {
    rest: &'de [u8],
    nesting: Nesting,
}

impl<'de> dec::Read<'de> for Reader<'de> {
    type Error = Infallible;

    #[inline]
    fn fill<'short>(&'short mut self, _: usize) -> Result<Reference<'de, 'short>, Infallible> {
        Ok(Reference::Long(self.rest))
    }

    #[inline]
    fn advance(&mut self, count: usize) {
        self.rest = self.rest.get(count..).unwrap_or_default();
    }

    fn step_in(&mut self) -> bool {
        self.nesting.enter()
    }

    fn step_out(&mut self) {
        self.nesting.leave();
    }
}

impl<'de> Reader<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Self {
            rest: bytes,
            nesting: Nesting::begin(),
        }
    }

    /// Checks that nothing follows the value.
    pub(super) fn finish(&self) -> Result<(), Error> {
        match self.rest.len() {
            0 => Ok(()),
            count => Err(Error::new(format_args!("{count} bytes follow the value"))),
        }
    }

    /// Reads an item, or its head, with `decode`. `expected` names its type in the error.
    #[inline]
    fn read<T>(
        &mut self,
        expected: &str,
        decode: fn(&mut Self) -> Result<T, dec::Error<Infallible>>,
    ) -> Result<T, Error> {
        let item = self.rest;
        decode(self).map_err(|_| self.mismatch(expected, item))
    }

    /// Skips the first byte of the next item, which is `null` or a tag, if the item is of this `kind`.
    fn skip_mark(&mut self, kind: Kind) -> bool {
        let is_next = Kind::of(self.rest) == kind;
        self.advance(usize::from(is_next));
        is_next
    }

    fn list_length(&mut self) -> Result<Option<usize>, Error> {
        self.read("a list or tuple", Array::len)
    }

    fn map_length(&mut self) -> Result<Option<usize>, Error> {
        self.read("a struct or map", Map::len)
    }

    /// Reads a value that is one level deeper.
    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if !self.nesting.enter() {
            return Err(Error::new(DecodeError::TooDeep));
        }
        let value = read(self);
        self.nesting.leave();
        value
    }

    /// Reads a list or map of `length` with `visit`, which must take all its items.
    fn items<T>(
        &mut self,
        length: Option<usize>,
        visit: impl FnOnce(&mut Items<'_, 'de>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.nested(|reader| {
            let mut items = Items {
                reader,
                left: length,
                key: &[],
            };
            let value = visit(&mut items)?;
            match items.has_next()? {
                true => Err(Error::new("a list or tuple has more items than its type")),
                false => Ok(value),
            }
        })
    }

    /// Skips a struct for a type without fields. A later release may have given it some.
    fn skip_struct(&mut self) -> Result<(), Error> {
        match Kind::of(self.rest) {
            Kind::Map => self.read("a struct", IgnoredAny::decode).map(drop),
            _ => Err(self.mismatch("a struct", self.rest)),
        }
    }

    #[cold]
    fn mismatch(&self, expected: &str, item: &[u8]) -> Error {
        if self.nesting.is_too_deep() {
            return Error::new(DecodeError::TooDeep);
        }
        match i128::decode(&mut Reader::new(item)) {
            Ok(number) => Error::new(format_args!("expected {expected}, found the integer {number}")),
            Err(_) => Error::new(format_args!(
                "expected {expected}, found {}",
                Kind::of(item).describe()
            )),
        }
    }
}

macro_rules! plain_values {
    ($($method:ident $visit:ident $value:ty,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.read(stringify!($value), <$value>::decode)?)
        }
    )*};
}

/// Methods of a deserializer that are the same as another, whatever their further arguments.
macro_rules! same_as {
    ($($method:ident($($argument:ty),*) => $other:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value, Error> {
            self.$other(visitor)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    plain_values! {
        deserialize_bool visit_bool bool,
        deserialize_i8 visit_i8 i8,
        deserialize_i16 visit_i16 i16,
        deserialize_i32 visit_i32 i32,
        deserialize_i64 visit_i64 i64,
        deserialize_i128 visit_i128 i128,
        deserialize_u8 visit_u8 u8,
        deserialize_u16 visit_u16 u16,
        deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64,
        deserialize_u128 visit_u128 u128,
        deserialize_f32 visit_f32 f32,
        deserialize_f64 visit_f64 f64,
    }

    same_as! {
        deserialize_char() => deserialize_str,
        deserialize_string() => deserialize_str,
        deserialize_identifier() => deserialize_str,
        deserialize_byte_buf() => deserialize_bytes,
        deserialize_tuple(usize) => deserialize_seq,
        deserialize_tuple_struct(&'static str, usize) => deserialize_seq,
        deserialize_struct(&'static str, &'static [&'static str]) => deserialize_map,
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match Kind::of(self.rest) {
            Kind::Bool => self.deserialize_bool(visitor),
            Kind::Unsigned => self.deserialize_u64(visitor),
            Kind::LongUnsigned => self.deserialize_u128(visitor),
            Kind::Negative | Kind::LongNegative => {
                let number = self.read("an integer", i128::decode)?;
                match i64::try_from(number) {
                    Ok(number) => visitor.visit_i64(number),
                    Err(_) => visitor.visit_i128(number),
                }
            }
            Kind::F32 => self.deserialize_f32(visitor),
            Kind::F64 => self.deserialize_f64(visitor),
            Kind::Text => self.deserialize_str(visitor),
            Kind::Bytes => self.deserialize_bytes(visitor),
            Kind::List => self.deserialize_seq(visitor),
            Kind::Map | Kind::Variant => {
                self.skip_mark(Kind::Variant);
                self.deserialize_map(visitor)
            }
            Kind::Null => self.deserialize_unit(visitor),
            Kind::Some => self.deserialize_option(visitor),
            Kind::Invalid => Err(self.mismatch("a value", self.rest)),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.read("a whole value", IgnoredAny::decode)?;
        visitor.visit_unit()
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.read("a whole text", <&str>::decode)?)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_bytes(self.read("a whole byte string", Bytes::<&[u8]>::decode)?.0)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.skip_mark(Kind::Null) {
            true => visitor.visit_unit(),
            false => Err(self.mismatch("`()`", self.rest)),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.skip_mark(Kind::Null) {
            return visitor.visit_none();
        }
        self.skip_mark(Kind::Some);
        self.nested(|reader| visitor.visit_some(reader))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.skip_struct()?;
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.nested(|reader| visitor.visit_newtype_struct(reader))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = self.list_length()?;
        self.items(length, |items| visitor.visit_seq(items))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = self.map_length()?;
        self.items(length, |items| visitor.visit_map(items))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let item = self.rest;
        let has_value = self.skip_mark(Kind::Variant);
        let is_variant = match has_value {
            true => self.map_length()? == Some(1),
            false => Kind::of(item) == Kind::Text,
        };
        if !is_variant {
            return Err(self.mismatch("a variant", item));
        }
        self.nested(|reader| visitor.visit_enum(Variant { reader, has_value }))
    }
}

/// Items of a list, or entries of a map.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    /// `None` until the end of a container without a length.
    left: Option<usize>,
    /// Input at the key of the current entry.
    key: &'de [u8],
}

impl<'de> Items<'_, 'de> {
    /// Whether a further item follows, which the caller must then read.
    #[inline]
    fn has_next(&mut self) -> Result<bool, Error> {
        match self.left {
            Some(0) => return Ok(false),
            Some(left) => self.left = Some(left - 1),
            None if self.reader.read("the end of a list or map", dec::is_break)? => {
                self.left = Some(0);
                return Ok(false);
            }
            None => {}
        }
        Ok(true)
    }

    fn next<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        match self.has_next()? {
            true => seed.deserialize(&mut *self.reader).map(Some),
            false => Ok(None),
        }
    }

    /// Number of items for which a visitor may allocate in advance. A false length allocates nothing.
    fn plausible_count(&self) -> Option<usize> {
        self.left.filter(|left| *left <= self.reader.rest.len())
    }

    #[cold]
    fn in_current_field(&self, error: Error) -> Error {
        match <&str>::decode(&mut Reader::new(self.key)) {
            Ok(name) => error.in_field(name),
            Err(_) => error,
        }
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next(seed)
    }

    fn size_hint(&self) -> Option<usize> {
        self.plausible_count()
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.key = self.reader.rest;
        self.next(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let value = seed.deserialize(&mut *self.reader);
        value.map_err(|error| self.in_current_field(error))
    }

    fn size_hint(&self) -> Option<usize> {
        self.plausible_count()
    }
}

/// Variant of an enum. One without a value counts as a struct without fields, so that it can gain some.
struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    has_value: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn value(self) -> Result<&'a mut Reader<'de>, Error> {
        match self.has_value {
            true => Ok(self.reader),
            false => Err(Error::new("expected a variant with a value, found one without")),
        }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        match self.has_value {
            true => self.reader.skip_struct(),
            false => Ok(()),
        }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.value()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.value()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let length = match self.has_value {
            true => self.reader.map_length()?,
            false => Some(0),
        };
        self.reader.items(length, |items| visitor.visit_map(items))
    }
}
