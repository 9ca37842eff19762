//! Describes a type by observing the calls that its `Deserialize` implementation makes. Each pass follows one path into
//! the type, and aborts at the end of that path. No value of the type is needed.

use std::{
    any::type_name,
    cell::{Cell, RefCell},
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
};

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor, value::Error,
};

use super::sample::{Sample, Token};

/// Maximum nesting depth to which a type is described.
const MAX_DEPTH: usize = 64;

/// Description of a part whose type cannot be determined.
const UNKNOWN: &str = "unknown";

/// Description of the type that a `Probe` has found at the end of its path.
struct Found {
    kind: String,
    /// Names of the parts of the type, such as its fields or variants.
    parts: Vec<String>,
    /// Rust type name, if the type is a struct or an enum. A type that occurs in several places is recognised by this
    /// name, and is described only once.
    identity: Option<&'static str>,
}

/// Part of a type, such as a field or a variant.
pub(crate) struct Part {
    /// Path from the outermost type to this part: the number of the field, variant or item at each level.
    path: Vec<usize>,
    /// Human-readable form of `path`.
    pub(crate) name: String,
    kind: String,
}

impl Part {
    /// Smallest value of `T` that contains this part. `None` if `T` rejects that value.
    pub(crate) fn value<T: DeserializeOwned>(&self) -> Option<T> {
        T::deserialize(Sample::along(&self.path)).ok()
    }

    /// Generates the smallest value of `T` that contains this part, and returns the tokens of its encoding. If `T`
    /// refuses to deserialize the value, returns the tokens up to the point of the refusal.
    pub(super) fn tokens<T: DeserializeOwned>(&self) -> Vec<Token> {
        let tokens = RefCell::default();
        let sample = Sample::along(&self.path).recording(&tokens);
        let decoded = catch_unwind(AssertUnwindSafe(|| T::deserialize(sample).is_ok()));
        let mut tokens = tokens.into_inner();
        // `Token::End` states that the encoding ends here. Leave it out if the type of this part is unknown, because
        // the encoding of such a type may continue.
        if decoded.unwrap_or(false) && self.kind != UNKNOWN {
            tokens.push(Token::End);
        }
        tokens
    }
}

/// Describes `T` in one line for each of its parts. The path in each line begins with `name`.
pub(super) fn describe<T: DeserializeOwned>(name: &str) -> Vec<String> {
    let parts = parts::<T>(name).into_iter();
    parts
        .map(|part| format!("{}: {}", part.name, part.kind))
        .collect()
}

/// Lists `T` itself, under the name `name`, and all its nested parts.
pub(crate) fn parts<T: DeserializeOwned>(name: &str) -> Vec<Part> {
    let mut all = Vec::new();
    let mut known = BTreeMap::new();
    let mut open = vec![(Vec::new(), name.to_owned())];
    while let Some((path, name)) = open.pop() {
        let found = Cell::new(None);
        let probe = Probe {
            path: &path,
            found: &found,
        };
        // A type may panic on the made-up values that precede the wanted part.
        drop(catch_unwind(AssertUnwindSafe(|| T::deserialize(probe))));
        let mut note = |kind| {
            all.push(Part {
                path: path.clone(),
                name: name.clone(),
                kind,
            });
        };
        let Some(Found {
            kind,
            parts,
            identity,
        }) = found.take().filter(|_| path.len() < MAX_DEPTH)
        else {
            note(UNKNOWN.to_owned());
            continue;
        };
        if let Some(first) = identity.map(|identity| known.entry(identity).or_insert_with(|| name.clone()))
            && *first != name
        {
            note(format!("like {first}"));
            continue;
        }
        note(kind);
        let parts = parts.into_iter().enumerate().rev();
        open.extend(parts.map(|(at, part)| ([&path[..], &[at]].concat(), format!("{name}/{part}"))));
    }
    all
}

/// Deserializer that descends into a type along `path`, and records the type that it finds at the end.
#[derive(Clone, Copy)]
struct Probe<'a> {
    path: &'a [usize],
    found: &'a Cell<Option<Found>>,
}

impl Probe<'_> {
    /// Descends one level into the type. Returns the number of the field, variant or item that the path selects next,
    /// and a probe for the rest of the path.
    ///
    /// If the path has ended, records the type that was found there. Then returns an error, which aborts the
    /// deserialization.
    fn enter(
        self,
        kind: impl Into<String>,
        parts: Vec<String>,
        identity: Option<&'static str>,
    ) -> Result<(usize, Self), Error> {
        if let Some((part, path)) = self.path.split_first() {
            return Ok((*part, Self { path, ..self }));
        }
        self.found.set(Some(Found {
            kind: kind.into(),
            parts,
            identity,
        }));
        Err(Error::custom("found"))
    }

    fn leaf<T>(self, kind: &str) -> Result<T, Error> {
        self.enter(kind, Vec::new(), None)
            .and(Err(Error::custom("the type has no parts")))
    }

    fn tuple<'de, V: Visitor<'de>>(
        self,
        len: usize,
        identity: Option<&'static str>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (skip, probe) = self.enter(
            format!("tuple of {len}"),
            (0..len).map(|at| at.to_string()).collect(),
            identity,
        )?;
        visitor.visit_seq(Parts {
            skip,
            key: None,
            probe,
        })
    }

    fn fields<'de, V: Visitor<'de>>(
        self,
        fields: &'static [&str],
        identity: Option<&'static str>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (part, probe) = self.enter(format!("struct of {}", fields.len()), numbered(fields), identity)?;
        visitor.visit_map(Parts {
            skip: 1,
            key: fields.get(part).copied(),
            probe,
        })
    }
}

fn numbered(names: &[&str]) -> Vec<String> {
    names
        .iter()
        .enumerate()
        .map(|(at, name)| format!("{at} {name}"))
        .collect()
}

macro_rules! leaves {
    ($($method:ident $kind:literal),*) => {$(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            self.leaf($kind)
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    leaves!(deserialize_i8 "i8", deserialize_i16 "i16", deserialize_i32 "i32", deserialize_i64 "i64", deserialize_i128 "i128");
    leaves!(deserialize_u8 "u8", deserialize_u16 "u16", deserialize_u32 "u32", deserialize_u64 "u64", deserialize_u128 "u128");
    leaves!(deserialize_f32 "f32", deserialize_f64 "f64", deserialize_bool "bool", deserialize_char "char");
    leaves!(deserialize_str "string", deserialize_string "string", deserialize_bytes "bytes", deserialize_byte_buf "bytes");
    leaves!(deserialize_unit "unit", deserialize_any "any", deserialize_identifier "any", deserialize_ignored_any "any");

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let (_, probe) = self.enter("option", vec!["some".into()], None)?;
        visitor.visit_some(probe)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, _: V) -> Result<V::Value, Error> {
        self.leaf("unit")
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        let (_, probe) = self.enter("tuple of 1", vec!["0".into()], Some(type_name::<V::Value>()))?;
        visitor.visit_newtype_struct(probe)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let (skip, probe) = self.enter("list", vec!["item".into()], None)?;
        visitor.visit_seq(Parts {
            skip,
            key: None,
            probe,
        })
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.tuple(len, None, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.tuple(len, Some(type_name::<V::Value>()), visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let (skip, probe) = self.enter("map", vec!["key".into(), "value".into()], None)?;
        visitor.visit_map(Parts {
            skip,
            key: None,
            probe,
        })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.fields(fields, Some(type_name::<V::Value>()), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: &'static [&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (part, probe) = self.enter("enum", numbered(variants), Some(type_name::<V::Value>()))?;
        visitor.visit_enum(Parts {
            skip: 0,
            key: variants.get(part).copied(),
            probe,
        })
    }
}

/// Feeds serde the parts of a compound type (its fields, items or variant), up to the one part that is being inspected.
/// Earlier parts get made-up values. The inspected part is deserialized by `probe`, which records its type.
struct Parts<'a> {
    /// Number of parts that precede the inspected part.
    skip: usize,
    /// Name of the field or variant.
    key: Option<&'static str>,
    probe: Probe<'a>,
}

impl Parts<'_> {
    fn next<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let is_skipped = self.skip > 0;
        self.skip = self.skip.saturating_sub(1);
        match self.key.take() {
            Some(name) => seed.deserialize(name.into_deserializer()),
            None if is_skipped => seed.deserialize(Sample::NEW),
            // The probe stops the deserialization by returning an error, but a type may swallow that error. Return an
            // error in any case, because such a type could otherwise ask for further fields or items forever.
            None => seed.deserialize(self.probe).and(Err(Error::custom("found"))),
        }
    }
}

impl<'de> SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next(seed).map(Some)
    }
}

impl<'de> MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next(seed).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.next(seed)
    }
}

impl<'de, 'a> EnumAccess<'de> for Parts<'a> {
    type Error = Error;
    type Variant = Probe<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<(S::Value, Probe<'a>), Error> {
        Ok((self.next(seed)?, self.probe))
    }
}

impl<'de> VariantAccess<'de> for Probe<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.leaf("unit")
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.tuple(len, None, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&str], visitor: V) -> Result<V::Value, Error> {
        self.fields(fields, None, visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::HashMap, net::Ipv4Addr, num::NonZeroU32};

    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only the type counts")]
    enum Tree {
        Branch(Vec<Self>),
        Pair(NonZeroU32, Option<String>),
        Table { rows: HashMap<(Ipv4Addr, String), i64> },
    }

    #[test]
    fn every_variant_field_and_item_is_described() {
        let lines = describe::<Tree>("T");
        let lines: Vec<&str> = lines
            .iter()
            .map(String::as_str)
            .filter(|line| !line.contains("key/0/"))
            .collect();
        let expected = "T: enum
            T/0 Branch: list
            T/0 Branch/item: like T
            T/1 Pair: tuple of 2
            T/1 Pair/0: u32
            T/1 Pair/1: option
            T/1 Pair/1/some: string
            T/2 Table: struct of 1
            T/2 Table/0 rows: map
            T/2 Table/0 rows/key: tuple of 2
            T/2 Table/0 rows/key/0: tuple of 4
            T/2 Table/0 rows/key/1: string
            T/2 Table/0 rows/value: i64";
        assert_eq!(lines, Vec::from_iter(expected.lines().map(str::trim)));
    }
}
