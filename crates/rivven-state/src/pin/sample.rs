//! [`Sample`]: a deserializer that yields the smallest value of any type, or the smallest value that contains a given
//! field, variant or item.

use std::cell::RefCell;

use serde::{
    Deserialize, Serialize,
    de::{
        DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, VariantAccess, Visitor,
        value::{Error, MapDeserializer, SeqDeserializer},
    },
};

/// One element in the encoding of a value, such as a number or a length. Types that postcard encodes alike, such as
/// `u32` and `u64`, have the same token.
///
/// Add new variants of `Token` only at the end, and never reorder them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Token {
    /// Variant of an enum, an option or a bool.
    Variant(usize),
    /// Length of a list, a map, a text or bytes.
    Items(usize),
    Unsigned,
    Signed,
    Byte,
    SignedByte,
    F32,
    F64,
    /// End of the value.
    End,
}

#[derive(Clone, Copy)]
pub(super) struct Sample<'a> {
    /// Number of nesting levels that are still allowed. The limit stops the recursion for a type whose first variant
    /// contains the type itself.
    depth: u8,
    /// Path to the nested variant, field or item that the generated value must contain. Each number selects a variant,
    /// field or item at one level of nesting.
    path: &'a [usize],
    /// If set, the deserializer appends the tokens of the generated value to this list.
    tokens: Option<&'a RefCell<Vec<Token>>>,
}

impl<'a> Sample<'a> {
    pub(super) const NEW: Self = Self::along(&[]);

    pub(super) const fn along(path: &'a [usize]) -> Self {
        Self {
            depth: 32,
            path,
            tokens: None,
        }
    }

    pub(super) const fn recording(mut self, tokens: &'a RefCell<Vec<Token>>) -> Self {
        self.tokens = Some(tokens);
        self
    }

    fn record(self, new: &[Token]) {
        if let Some(tokens) = self.tokens {
            tokens.borrow_mut().extend(new);
        }
    }

    /// Number of items to put into a collection or an option: 1 if the path leads into it, and otherwise 0.
    fn items(self) -> usize {
        usize::from(!self.path.is_empty())
    }

    /// Deserializer for the part with this number.
    fn part(self, number: usize) -> Result<Self, Error> {
        match self.path.split_first() {
            Some((next, path)) if *next == number => Ok(Self { path, ..self }),
            Some(_) | None => {
                let depth = self.depth.checked_sub(1);
                let depth = depth.ok_or_else(|| Error::custom("the type has no end"))?;
                Ok(Self {
                    depth,
                    path: &[],
                    ..self
                })
            }
        }
    }
}

impl IntoDeserializer<'_, Error> for Sample<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Tokens that describe the encoding of a string, a `char` or a byte array. Each of these is encoded as a list of
/// bytes, so the tokens are a length and a byte.
const BYTES: [Token; 2] = [Token::Items(1), Token::Byte];

/// Defines deserializer methods. Each `method` records `tokens`, and then passes `value` to the visitor's method
/// `visit`.
macro_rules! values {
    ($($method:ident)* => $tokens:expr, $visit:ident $value:tt) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.record(&$tokens);
            visitor.$visit $value
        }
    )*};
}

impl<'de> Deserializer<'de> for Sample<'_> {
    type Error = Error;

    // Every sample number is 1, because some types refuse 0. Every sample byte string has 16 bytes, so that it is a
    // valid UUID.
    values!(deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 => [Token::Unsigned], visit_u8(1));
    values!(deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 => [Token::Signed], visit_u8(1));
    values!(deserialize_u8 deserialize_any deserialize_identifier deserialize_ignored_any => [Token::Byte], visit_u8(1));
    values!(deserialize_i8 => [Token::SignedByte], visit_u8(1));
    values!(deserialize_f32 => [Token::F32], visit_u8(1));
    values!(deserialize_f64 => [Token::F64], visit_u8(1));
    values!(deserialize_bool => [Token::Variant(0)], visit_bool(false));
    values!(deserialize_char => BYTES, visit_char('1'));
    values!(deserialize_str deserialize_string => BYTES, visit_str("1"));
    values!(deserialize_bytes deserialize_byte_buf => BYTES, visit_bytes(&[1; 16]));
    values!(deserialize_unit => [], visit_unit());

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.record(&[Token::Variant(self.items())]);
        match self.path.is_empty() {
            true => visitor.visit_none(),
            false => visitor.visit_some(self.part(0)?),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.record(&[Token::Items(self.items())]);
        let entry = match self.path.is_empty() {
            true => None,
            false => Some((self.part(0)?, self.part(1)?)),
        };
        visitor.visit_map(MapDeserializer::new(entry.into_iter()))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self.part(0)?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.record(&[Token::Items(self.items())]);
        self.deserialize_tuple(self.items(), visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        let parts: Vec<Self> = (0..len)
            .map(|number| self.part(number))
            .collect::<Result<_, _>>()?;
        visitor.visit_seq(SeqDeserializer::new(parts.into_iter()))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        visitor.visit_enum(self)
    }
}

impl<'de> EnumAccess<'de> for Sample<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let number = self.path.first().copied().unwrap_or(0);
        self.record(&[Token::Variant(number)]);
        let variant = seed.deserialize(IntoDeserializer::<Error>::into_deserializer(number))?;
        Ok((variant, self.part(number)?))
    }
}

impl<'de> VariantAccess<'de> for Sample<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}
