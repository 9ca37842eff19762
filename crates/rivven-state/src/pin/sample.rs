//! [`Sample`]: a deserializer that yields the smallest value of any type, or the smallest with a given part.

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, VariantAccess, Visitor,
    value::{Error, MapDeserializer, SeqDeserializer},
};

#[derive(Clone, Copy)]
pub(super) struct Sample<'a> {
    /// Number of types that may still nest, which ends a type whose first variant contains itself.
    depth: u8,
    /// Part that the value must contain, as the number of a variant, field or item at each level.
    path: &'a [usize],
}

impl<'a> Sample<'a> {
    pub(super) const NEW: Self = Self::along(&[]);

    pub(super) const fn along(path: &'a [usize]) -> Self {
        Self { depth: 32, path }
    }

    /// Deserializer for the part with this number.
    fn part(self, number: usize) -> Result<Self, Error> {
        match self.path.split_first() {
            Some((next, path)) if *next == number => Ok(Self { path, ..self }),
            Some(_) | None => {
                let depth = self.depth.checked_sub(1);
                let depth = depth.ok_or_else(|| Error::custom("the type has no end"))?;
                Ok(Self { depth, path: &[] })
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

macro_rules! values {
    ($($method:ident $visit:ident($($value:expr)?)),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit($($value)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Sample<'_> {
    type Error = Error;

    serde::forward_to_deserialize_any!(i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 identifier ignored_any);
    // Not 0, which some types refuse; 16 bytes are a UUID.
    values!(deserialize_any visit_u8(1), deserialize_bool visit_bool(false), deserialize_char visit_char('1'));
    values!(deserialize_str visit_str("1"), deserialize_string visit_str("1"));
    values!(deserialize_bytes visit_bytes(&[1; 16]), deserialize_byte_buf visit_bytes(&[1; 16]));
    values!(deserialize_unit visit_unit());

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.path.is_empty() {
            true => visitor.visit_none(),
            false => visitor.visit_some(self.part(0)?),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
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
        self.deserialize_tuple(usize::from(!self.path.is_empty()), visitor)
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
