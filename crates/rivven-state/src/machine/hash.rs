//! Hash of a serde value that does not depend on the order of a `HashMap` or a `HashSet`, which differs among replicas.

use std::any::type_name;

use serde::{
    Serialize, Serializer,
    de::value::Error,
    ser::{
        SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
        SerializeTupleStruct, SerializeTupleVariant,
    },
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Number of times that [`may_match`] decodes a value. A set of two items has the same order in all of them with a
/// probability of 2^-31.
const DECODINGS: usize = 32;

pub(super) fn of<T: Serialize + ?Sized>(value: &T) -> Result<u64, Error> {
    value.serialize(Hasher(0))
}

/// Whether some bytes may be the encoding of the value with the hash `expected`. `decoded_hash` decodes the bytes, and
/// hashes the result.
///
/// A different hash is no proof by itself, because a program may write a `HashSet` as a list in a way that
/// [`is_unordered`] cannot see. Such a value gets another order with each decoding. So the bytes are known to hold
/// another value only if every decoding gives the same hash.
pub(super) fn may_match<E>(expected: u64, decoded_hash: impl Fn() -> Result<u64, E>) -> Result<bool, E> {
    let first = decoded_hash()?;
    if first == expected {
        return Ok(true);
    }
    for _ in 1..DECODINGS {
        if decoded_hash()? != first {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the Rust type `name` yields its items in an arbitrary order, as a `HashSet` does. Iterator adapters such as
/// `map` keep the order, so the function looks through them at the iterator that they wrap.
fn is_unordered(name: &str) -> bool {
    let mut types = name.split('<').map(|name| name.trim_start_matches('&'));
    let source = types.find(|name| !name.starts_with("core::iter::adapters::"));
    source.is_some_and(|source| {
        let is_collection = ["HashMap", "HashSet", "BinaryHeap"]
            .iter()
            .any(|end| source.ends_with(end));
        is_collection || source.starts_with("std::collections::hash::")
    })
}

/// Hash of all parts so far, in their order.
struct Hasher(u64);

impl Hasher {
    fn with(self, bytes: &[u8]) -> Self {
        Self(xxh3_64_with_seed(bytes, self.0))
    }

    fn variant(self, index: u32) -> Self {
        self.with(&index.to_le_bytes())
    }
}

macro_rules! numbers {
    ($($method:ident $type:ty),*) => {$(
        fn $method(self, number: $type) -> Result<u64, Error> {
            self.serialize_bytes(&number.to_le_bytes())
        }
    )*};
}

impl Serializer for Hasher {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Map;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    numbers!(serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64, serialize_i128 i128);
    numbers!(serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64, serialize_u128 u128);
    numbers!(serialize_f32 f32, serialize_f64 f64);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<u64, Error> {
        Ok(self.with(bytes).0)
    }

    fn serialize_bool(self, value: bool) -> Result<u64, Error> {
        self.serialize_u8(value.into())
    }

    fn serialize_char(self, value: char) -> Result<u64, Error> {
        self.serialize_u32(value.into())
    }

    fn serialize_str(self, text: &str) -> Result<u64, Error> {
        self.serialize_bytes(text.as_bytes())
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(self.variant(0).0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        value.serialize(self.variant(1))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        self.serialize_bytes(&[])
    }

    fn serialize_unit_struct(self, _: &str) -> Result<u64, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, index: u32, _: &str) -> Result<u64, Error> {
        Ok(self.variant(index).0)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<u64, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        index: u32,
        _: &str,
        value: &T,
    ) -> Result<u64, Error> {
        value.serialize(self.variant(index))
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Self, Error> {
        Ok(self.with(&(len.unwrap_or_default() as u64).to_le_bytes()))
    }

    /// Hashes a sequence. For an unordered collection such as a `HashSet`, the hash ignores the order of the items.
    /// Serde does not tell sets from lists, so such a collection is recognised by the name of its Rust type.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<u64, Error> {
        if is_unordered(type_name::<I>()) {
            return self.collect_map(items.into_iter().map(|item| (item, ())));
        }
        let mut items = items.into_iter();
        let inner = items.try_fold(0, |hash, item| item.serialize(Self(hash)))?;
        self.serialize_u64(inner)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(self, _: &str, index: u32, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self.variant(index))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Map, Error> {
        Ok(Map {
            outer: self,
            sum: 0,
            key: 0,
        })
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(self, _: &str, index: u32, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self.variant(index))
    }
}

macro_rules! ordered {
    ($($trait:ident::$method:ident($($key:ty)?)),*) => {$(
        impl $trait for Hasher {
            type Ok = u64;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Result<(), Error> {
                self.0 = value.serialize(Self(self.0))?;
                Ok(())
            }

            fn end(self) -> Result<u64, Error> {
                Ok(self.0)
            }
        }
    )*};
}

ordered!(
    SerializeSeq::serialize_element(),
    SerializeTuple::serialize_element()
);
ordered!(
    SerializeTupleStruct::serialize_field(),
    SerializeTupleVariant::serialize_field()
);
ordered!(
    SerializeStruct::serialize_field(&'static str),
    SerializeStructVariant::serialize_field(&'static str)
);

/// Hasher for a map inside a value. The order of the entries does not affect the hash.
struct Map {
    outer: Hasher,
    /// Sum of the hashes of the entries so far.
    sum: u64,
    /// Hash of the last key.
    key: u64,
}

impl SerializeMap for Map {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = of(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.sum = self.sum.wrapping_add(value.serialize(Hasher(self.key))?);
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        self.outer.serialize_u64(self.sum)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, HashMap, HashSet};

    use super::*;

    #[test]
    fn equal_maps_and_sets_have_equal_hashes() {
        let value = || HashMap::<u32, HashSet<u32>>::from_iter((0..50).map(|key| (key, (0..key).collect())));
        assert_eq!(of(&value()), of(&value()));
        let mut other = value();
        other.entry(7).or_default().insert(99);
        assert_ne!(of(&value()), of(&other));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the order is what is tested")]
    fn a_hash_map_that_is_written_as_a_list_has_no_order() {
        let hashes = || {
            let map = HashMap::<u32, u32>::from_iter((0..50).map(|key| (key, key)));
            [
                Hasher(0).collect_seq(&map),
                Hasher(0).collect_seq(map.iter()),
                Hasher(0).collect_seq(map.keys().map(|key| key + 1)),
            ]
        };
        assert_eq!(hashes(), hashes());
        assert!(!is_unordered(type_name::<&Vec<HashSet<u8>>>()));
    }

    #[test]
    fn order_and_nesting_count_elsewhere() {
        let lists = [
            vec![vec![1, 2]],
            vec![vec![2, 1]],
            vec![vec![1], vec![2]],
            vec![vec![1, 2], vec![]],
            vec![],
        ];
        let maps = [[(1, 2), (3, 4)], [(1, 4), (3, 2)], [(2, 1), (4, 3)]].map(HashMap::from);
        let options = [None, Some(None), Some(Some(0))];
        let hashes = lists
            .iter()
            .map(of)
            .chain(maps.iter().map(of))
            .chain(options.iter().map(of));
        assert_eq!(hashes.map(Result::unwrap).collect::<BTreeSet<_>>().len(), 11);
    }
}
