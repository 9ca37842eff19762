//! [`Part`]: gives the values of a section to serde, and knows where each was written.
//!
//! Unlike serde's default, a struct refuses unknown keys. The text of an environment variable takes the type that is
//! asked for.

use std::{collections::BTreeMap, vec};

use serde::{
    de::{
        DeserializeSeed, Deserializer, Error as _, IntoDeserializer as _, MapAccess, SeqAccess, Visitor,
        value::MapAccessDeserializer,
    },
    forward_to_deserialize_any,
};

use super::fault::Fault;
use crate::{
    error::origin::Origin,
    load::read::{duplicate, plain, similar, unknown_key},
    yaml::document::{Content, Entry, Node, items, unquoted},
};

/// Value in a section.
pub(super) struct Part {
    node: Node,
    /// Keys that lead to the value, such as `shop.database.url`.
    path: String,
}

impl Part {
    pub(super) const fn new(node: Node, path: String) -> Self {
        Self { node, path }
    }

    pub(super) fn origin(&self) -> Origin {
        self.node.origin.clone()
    }

    /// Deserialises this value, and gives a fault its position.
    fn read<'de, S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Fault> {
        let origin = self.origin();
        let path = self.path.clone();
        seed.deserialize(self)
            .map_err(|fault| Fault::Located(fault.located(&path, &origin)))
    }

    /// Makes a missing value an empty mapping.
    fn or_empty_mapping(mut self) -> Self {
        if matches!(self.node.content, Content::Null) {
            self.node.content = Content::Map(Vec::new());
        }
        self
    }

    /// Makes a missing value an empty list, and splits the text of a variable at its commas.
    fn into_list(mut self) -> Self {
        let item = |text: &str| Node {
            origin: self.origin(),
            content: Content::Untyped(unquoted(text).to_owned()),
        };
        let list = match &self.node.content {
            Content::Null => Vec::new(),
            Content::Untyped(text) => items(text, '[', ']').map(item).collect(),
            _ => return self,
        };
        self.node.content = Content::List(list);
        self
    }

    /// Refuses the keys of a mapping that are not among `fields`. The key of a variable takes its field's spelling.
    fn check_keys(&mut self, fields: &[&str]) -> Result<(), Fault> {
        let Content::Map(entries) = &mut self.node.content else {
            return Ok(());
        };
        for entry in entries
            .iter_mut()
            .filter(|entry| !fields.contains(&entry.key.as_str()))
        {
            let is_variable = matches!(entry.origin, Origin::Variable { .. });
            match fields.iter().find(|field| plain(field) == plain(&entry.key)) {
                Some(field) if is_variable => entry.key = (*field).to_owned(),
                _ => {
                    let help = similar(&entry.key, fields);
                    return Err(Fault::Located(unknown_key(entry, &self.path, fields, help)));
                }
            }
        }
        Ok(())
    }
}

impl<'de> Deserializer<'de> for Part {
    type Error = Fault;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let Self { node, path } = self;
        match typed(node.content) {
            Content::Null => visitor.visit_unit(),
            Content::Bool(value) => visitor.visit_bool(value),
            Content::Int(value) => match (u64::try_from(value), i64::try_from(value)) {
                (Ok(value), _) => visitor.visit_u64(value),
                (_, Ok(value)) => visitor.visit_i64(value),
                _ => visitor.visit_i128(value),
            },
            Content::Float(value) => visitor.visit_f64(value),
            Content::Text(text) | Content::Untyped(text) => visitor.visit_string(text),
            Content::List(items) => {
                let mut items = Items::new(items, path);
                let value = visitor.visit_seq(&mut items)?;
                items.finish().map(|()| value)
            }
            Content::Map(entries) => visitor.visit_map(Entries::new(entries, path)?),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        match self.node.content {
            Content::Untyped(text) => visitor.visit_string(text),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.deserialize_string(visitor)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.deserialize_string(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.deserialize_string(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        match self.node.content {
            Content::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Fault> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.into_list().deserialize_any(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Fault> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.or_empty_mapping().deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        self.check_keys(fields)?;
        self.deserialize_map(visitor)
    }

    /// A variant is its name, or a mapping from its name to its data.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        match self.node.content {
            Content::Text(name) | Content::Untyped(name) => visitor.visit_enum(name.into_deserializer()),
            Content::Map(entries) if entries.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(Entries::new(entries, self.path)?))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 bytes byte_buf unit unit_struct tuple_struct ignored_any
    }
}

/// Reads the text of a variable as a truth value or a number, if it is one.
fn typed(content: Content) -> Content {
    let Content::Untyped(text) = &content else {
        return content;
    };
    let truth = text.to_ascii_lowercase().parse().ok().map(Content::Bool);
    let whole = text.parse().ok().map(Content::Int);
    let fraction = text.parse().ok().filter(|value: &f64| value.is_finite());
    truth
        .or(whole)
        .or(fraction.map(Content::Float))
        .unwrap_or(content)
}

/// Items of a list that are still to be read.
struct Items {
    nodes: vec::IntoIter<Node>,
    path: String,
    next_index: usize,
}

impl Items {
    fn new(nodes: Vec<Node>, path: String) -> Self {
        Self {
            nodes: nodes.into_iter(),
            path,
            next_index: 0,
        }
    }

    /// Refuses items that a tuple or an array has left over.
    fn finish(self) -> Result<(), Fault> {
        if self.nodes.as_slice().is_empty() {
            return Ok(());
        }
        Err(Fault::custom(format_args!("expected {} items", self.next_index)))
    }
}

impl<'de> SeqAccess<'de> for Items {
    type Error = Fault;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Fault> {
        let Some(node) = self.nodes.next() else {
            return Ok(None);
        };
        let path = format!("{}[{}]", self.path, self.next_index);
        self.next_index += 1;
        Part::new(node, path).read(seed).map(Some)
    }
}

/// Entries of a mapping that are still to be read.
struct Entries {
    entries: vec::IntoIter<Entry>,
    path: String,
    /// Value of the key that was read last.
    value: Option<Part>,
}

impl Entries {
    /// Refuses a key that is given twice.
    fn new(entries: Vec<Entry>, path: String) -> Result<Self, Fault> {
        let mut seen = BTreeMap::new();
        for entry in &entries {
            if let Some(first) = seen.insert(&entry.key, entry) {
                return Err(Fault::Located(duplicate(first, entry)));
            }
        }
        Ok(Self {
            entries: entries.into_iter(),
            path,
            value: None,
        })
    }

    /// Moves to the next entry, and returns its key.
    fn advance(&mut self) -> Option<Part> {
        let entry = self.entries.next()?;
        let path = format!("{}.{}", self.path, entry.key);
        self.value = Some(Part::new(entry.node, path.clone()));
        let key = Node {
            origin: entry.origin,
            content: Content::Untyped(entry.key),
        };
        Some(Part::new(key, path))
    }
}

impl<'de> MapAccess<'de> for Entries {
    type Error = Fault;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Fault> {
        self.advance().map(|key| key.read(seed)).transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Fault> {
        let value = self.value.take();
        value
            .ok_or_else(|| Fault::custom("a value was read before its key"))?
            .read(seed)
    }
}
