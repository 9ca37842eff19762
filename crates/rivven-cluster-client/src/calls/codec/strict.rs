//! [`Strict`]: wraps a deserializer, limits the depth of nesting, and refuses conversions that change a value.
//!
//! serde's own visitors convert freely: a number selects a variant, a list fills a struct, and any number becomes a float.

use std::{
    cell::{Cell, RefCell},
    fmt,
};

use rivven_transport::decode::{DecodeError, Nesting};
use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, Unexpected, VariantAccess, Visitor,
};

type Names = &'static [&'static str];

/// State of the decoding of one body.
pub(super) struct Progress<'de> {
    nesting: RefCell<Nesting>,
    /// Name of the field that was read last.
    field: Cell<Option<&'de str>>,
    /// Innermost field whose value was refused.
    failed_field: Cell<Option<&'de str>>,
}

impl Progress<'_> {
    pub(super) fn begin() -> Self {
        Self {
            nesting: RefCell::new(Nesting::begin()),
            field: Cell::new(None),
            failed_field: Cell::new(None),
        }
    }

    /// Converts the `error` with which the decoding has ended.
    pub(super) fn explain(&self, error: &dyn fmt::Display) -> DecodeError {
        match (self.nesting.borrow().is_too_deep(), self.failed_field.get()) {
            (true, _) => DecodeError::TooDeep,
            (false, Some(field)) => DecodeError::Malformed(format!("field {field:?}: {error}")),
            (false, None) => DecodeError::Malformed(error.to_string()),
        }
    }

    /// Reads a value that is one level deeper.
    fn nested<T, E: de::Error>(&self, read: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        if !self.nesting.borrow_mut().enter() {
            return Err(E::custom("nested too deeply"));
        }
        let value = read();
        self.nesting.borrow_mut().leave();
        value
    }
}

/// Fields of a struct that are named like the variants of a `Result`.
#[derive(Clone, Copy)]
struct ResultFields {
    has_ok: bool,
    has_err: bool,
}

impl ResultFields {
    #[inline]
    fn of(fields: Names) -> Self {
        Self {
            has_ok: fields.contains(&"Ok"),
            has_err: fields.contains(&"Err"),
        }
    }

    #[inline]
    fn lacks(self, name: &str) -> bool {
        (name == "Ok" && !self.has_ok) || (name == "Err" && !self.has_err)
    }
}

/// Kind of value that a type has asked for, where its visitor would take more.
#[derive(Clone, Copy)]
enum Wanted {
    Any,
    Struct(ResultFields),
    /// Name of a field of a struct.
    Field(ResultFields),
    /// Name of a variant.
    Variant,
    F32,
    F64,
    U128,
    I128,
}

impl Wanted {
    #[inline]
    const fn takes_integer(self, magnitude: u64) -> bool {
        let zeros = magnitude.leading_zeros() + magnitude.trailing_zeros();
        match self {
            Self::Field(_) | Self::Variant => false,
            Self::F32 => zeros + f32::MANTISSA_DIGITS >= u64::BITS,
            Self::F64 => zeros + f64::MANTISSA_DIGITS >= u64::BITS,
            Self::Any | Self::Struct(_) | Self::U128 | Self::I128 => true,
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "it checks for just that")]
    fn takes_float(self, value: f64) -> bool {
        !matches!(self, Self::F32) || value.is_nan() || f64::from(value as f32) == value
    }
}

/// A deserializer, or any of the visitors, seeds and accessors that pass between it and a type.
pub(super) struct Strict<'a, 'de, T> {
    inner: T,
    wanted: Wanted,
    progress: &'a Progress<'de>,
}

impl<'a, 'de, T> Strict<'a, 'de, T> {
    pub(super) const fn new(inner: T, progress: &'a Progress<'de>) -> Self {
        let wanted = Wanted::Any;
        Self {
            inner,
            wanted,
            progress,
        }
    }

    const fn wanting(mut self, wanted: Wanted) -> Self {
        self.wanted = wanted;
        self
    }
}

/// Passes methods on with a strict visitor, which wants `$wanted` or else what `self` wants.
macro_rules! forward {
    ($error:ty; $($method:ident($($name:ident: $argument:ty),*) $(wants $wanted:expr)?;)*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $argument,)* visitor: V) -> Result<V::Value, $error> {
            let visitor = Strict::new(visitor, self.progress).wanting(self.wanted)$(.wanting($wanted))?;
            self.inner.$method($($name,)* visitor)
        }
    )*};
}

/// Reads a number or a boolean as any value. The library's own methods would wrap a negative integer around for `u128`, and
/// their errors name no types.
macro_rules! scalars {
    ($([$($method:ident)+] wants $wanted:expr;)*) => {$($(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.wanting($wanted).deserialize_any(visitor)
        }
    )+)*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Strict<'_, 'de, D> {
    type Error = D::Error;

    forward! {
        D::Error;
        deserialize_any(); deserialize_ignored_any(); deserialize_identifier();
        deserialize_char(); deserialize_str(); deserialize_string(); deserialize_bytes(); deserialize_byte_buf();
        deserialize_unit(); deserialize_option(); deserialize_seq(); deserialize_map();
        deserialize_unit_struct(name: &'static str);
        deserialize_newtype_struct(name: &'static str);
        deserialize_tuple(length: usize);
        deserialize_tuple_struct(name: &'static str, length: usize);
        deserialize_enum(name: &'static str, variants: Names);
        deserialize_struct(name: &'static str, fields: Names) wants Wanted::Struct(ResultFields::of(fields));
    }

    scalars! {
        [deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64] wants Wanted::Any;
        [deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64] wants Wanted::Any;
        [deserialize_i128] wants Wanted::I128;
        [deserialize_u128] wants Wanted::U128;
        [deserialize_f32] wants Wanted::F32;
        [deserialize_f64] wants Wanted::F64;
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

macro_rules! visit_plain {
    ($($method:ident($($name:ident: $value:ty)?))*) => {$(
        fn $method<E: de::Error>(self $(, $name: $value)?) -> Result<V::Value, E> {
            self.inner.$method($($name)?)
        }
    )*};
}

/// It has only the methods that `rmp-serde` calls for a slice. Smaller integers arrive through their defaults.
impl<'de, V: Visitor<'de>> Visitor<'de> for Strict<'_, 'de, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    visit_plain! { visit_unit() visit_none() visit_bool(value: bool) visit_f32(value: f32) }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<V::Value, E> {
        match self.wanted.takes_integer(value) {
            true => self.inner.visit_u64(value),
            false => Err(E::invalid_value(Unexpected::Unsigned(value), &self)),
        }
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<V::Value, E> {
        match self.wanted.takes_integer(value.unsigned_abs()) {
            true => self.inner.visit_i64(value),
            false => Err(E::invalid_value(Unexpected::Signed(value), &self)),
        }
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<V::Value, E> {
        match self.wanted.takes_float(value) {
            true => self.inner.visit_f64(value),
            false => Err(E::invalid_value(Unexpected::Float(value), &self)),
        }
    }

    fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<V::Value, E> {
        if let Wanted::Field(fields) = self.wanted {
            // A struct would skip the variant as an unknown field, and so take a failure for a success.
            if fields.lacks(text) {
                return Err(E::custom("expected a struct, found a `Result`"));
            }
            self.progress.field.set(Some(text));
        }
        self.inner.visit_borrowed_str(text)
    }

    fn visit_borrowed_bytes<E: de::Error>(self, bytes: &'de [u8]) -> Result<V::Value, E> {
        match (self.wanted, bytes.try_into()) {
            (Wanted::U128, Ok(number)) => self.inner.visit_u128(u128::from_be_bytes(number)),
            (Wanted::I128, Ok(number)) => self.inner.visit_i128(i128::from_be_bytes(number)),
            _ => self.inner.visit_borrowed_bytes(bytes),
        }
    }

    fn visit_some<D: Deserializer<'de>>(self, input: D) -> Result<V::Value, D::Error> {
        let input = Strict::new(input, self.progress);
        self.progress.nested(|| self.inner.visit_some(input))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, input: D) -> Result<V::Value, D::Error> {
        let input = Strict::new(input, self.progress);
        self.progress.nested(|| self.inner.visit_newtype_struct(input))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        if matches!(self.wanted, Wanted::Struct(_)) {
            return Err(de::Error::invalid_type(Unexpected::Seq, &self));
        }
        let items = Strict::new(items, self.progress);
        self.progress.nested(|| self.inner.visit_seq(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        let key = match self.wanted {
            Wanted::Struct(fields) => Wanted::Field(fields),
            _ => Wanted::Any,
        };
        let entries = Strict::new(entries, self.progress).wanting(key);
        self.progress.nested(|| self.inner.visit_map(entries))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        let variant = Strict::new(variant, self.progress);
        self.progress.nested(|| self.inner.visit_enum(variant))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Strict<'_, 'de, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<S::Value, D::Error> {
        self.inner
            .deserialize(Strict::new(input, self.progress).wanting(self.wanted))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Strict<'_, 'de, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(Strict::new(seed, self.progress))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Strict<'_, 'de, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.inner
            .next_key_seed(Strict::new(seed, self.progress).wanting(self.wanted))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        let field = self.progress.field.take();
        let value = self.inner.next_value_seed(Strict::new(seed, self.progress));
        value.inspect_err(|_| self.progress.failed_field.update(|inner| inner.or(field)))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Strict<'a, 'de, A> {
    type Error = A::Error;
    type Variant = Strict<'a, 'de, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        let seed = Strict::new(seed, self.progress).wanting(Wanted::Variant);
        let (name, value) = self.inner.variant_seed(seed)?;
        Ok((name, Strict::new(value, self.progress)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Strict<'_, 'de, A> {
    type Error = A::Error;

    forward! {
        A::Error;
        tuple_variant(length: usize);
        struct_variant(fields: Names) wants Wanted::Struct(ResultFields::of(fields));
    }

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(Strict::new(seed, self.progress))
    }
}
