//! [`Writer`]: writes serde's types as CBOR items.

use std::convert::Infallible;

use cbor4ii::core::{
    enc::{self, Encode},
    types::{Array, Bytes, Map, Null},
};
use serde::{Serialize, ser};

use super::{NULL, SOME, VARIANT, error::Error};

/// Body that is being written.
pub(super) struct Writer(pub(super) Vec<u8>);

impl enc::Write for Writer {
    type Error = Infallible;

    #[inline]
    fn push(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl From<enc::Error<Infallible>> for Error {
    fn from(error: enc::Error<Infallible>) -> Self {
        Self::new(error)
    }
}

impl Writer {
    /// Begins the variant `name`, which has a value.
    fn begin_variant(&mut self, name: &str) -> Result<(), Error> {
        self.0.push(VARIANT);
        Map::bounded(1, self)?;
        Ok(name.encode(self)?)
    }

    /// Tags the value of a `Some`, which begins at `start`, if it could be taken for `None`.
    fn end_some(&mut self, start: usize) {
        if matches!(self.0.get(start), Some(&(NULL | SOME))) {
            self.0.insert(start, SOME);
        }
    }
}

macro_rules! plain_values {
    ($($method:ident($value:ty))*) => {$(
        #[inline]
        fn $method(self, value: $value) -> Result<(), Error> {
            Ok(value.encode(self)?)
        }
    )*};
}

impl<'a> ser::Serializer for &'a mut Writer {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Container<'a>;
    type SerializeTuple = Container<'a>;
    type SerializeTupleStruct = Container<'a>;
    type SerializeTupleVariant = Container<'a>;
    type SerializeMap = Container<'a>;
    type SerializeStruct = Container<'a>;
    type SerializeStructVariant = Container<'a>;

    plain_values! {
        serialize_bool(bool) serialize_f32(f32) serialize_f64(f64) serialize_str(&str)
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        Ok(Bytes(value).encode(self)?)
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        let start = self.0.len();
        value.serialize(&mut *self)?;
        self.end_some(start);
        Ok(())
    }

    fn serialize_unit(self) -> Result<(), Error> {
        Ok(Null.encode(self)?)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        Ok(Map::bounded(0, self)?)
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.begin_variant(variant)?;
        value.serialize(self)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Container<'a>, Error> {
        match length {
            Some(length) => Array::bounded(length, self)?,
            None => Array::unbounded(self)?,
        }
        Ok(Container::new(self, length))
    }

    fn serialize_tuple(self, length: usize) -> Result<Container<'a>, Error> {
        self.serialize_seq(Some(length))
    }

    fn serialize_tuple_struct(self, _: &'static str, length: usize) -> Result<Container<'a>, Error> {
        self.serialize_seq(Some(length))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Container<'a>, Error> {
        self.begin_variant(variant)?;
        self.serialize_seq(Some(length))
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Container<'a>, Error> {
        match length {
            Some(length) => Map::bounded(length, self)?,
            None => Map::unbounded(self)?,
        }
        Ok(Container::new(self, length))
    }

    fn serialize_struct(self, _: &'static str, length: usize) -> Result<Container<'a>, Error> {
        self.serialize_map(Some(length))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Container<'a>, Error> {
        self.begin_variant(variant)?;
        self.serialize_map(Some(length))
    }
}

/// List or map that is being written.
pub(super) struct Container<'a> {
    writer: &'a mut Writer,
    has_length: bool,
}

impl<'a> Container<'a> {
    const fn new(writer: &'a mut Writer, length: Option<usize>) -> Self {
        let has_length = length.is_some();
        Self { writer, has_length }
    }

    /// Ends a container without a length. Lists and maps have the same mark.
    fn close(self) -> Result<(), Error> {
        if !self.has_length {
            Array::end(self.writer)?;
        }
        Ok(())
    }
}

macro_rules! containers {
    ($($container:ident { $($method:ident($($name:ident)?)),+ })*) => {$(
        impl ser::$container for Container<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? part: &T) -> Result<(), Error> {
                $($name.encode(self.writer)?;)?
                part.serialize(&mut *self.writer)
            })+

            fn end(self) -> Result<(), Error> {
                self.close()
            }
        }
    )*};
}

containers! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key(), serialize_value() }
    SerializeStruct { serialize_field(name) }
    SerializeStructVariant { serialize_field(name) }
}
