//! [`Node`]: the structure of a JSON text. Numbers and strings stay text, so they lose nothing.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher as _},
};

use serde_json::{from_slice, from_str, value::RawValue};

/// Depth from which values are not taken apart. No type reads deeper, but unknown fields may be.
const MAX_DEPTH: usize = 128;

/// One value of a JSON text.
#[derive(Default)]
pub(super) struct Node<'a> {
    pub(super) text: &'a str,
    /// Empty unless the value is an object.
    pub(super) members: BTreeMap<String, Self>,
    /// Empty unless the value is an array.
    pub(super) elements: Vec<Self>,
    /// Hash of the value. The order of members does not count.
    pub(super) hash: u64,
    /// Like `hash`, but the order of elements does not count either, since a `HashSet` is written in any order.
    pub(super) unordered_hash: u64,
}

impl<'a> Node<'a> {
    /// Returns `None` if `json` is not valid.
    pub(super) fn parse(json: &'a [u8]) -> Option<Self> {
        Some(Self::of(from_slice(json).ok()?, 0))
    }

    pub(super) fn is_object(&self) -> bool {
        self.text.starts_with('{')
    }

    pub(super) fn is_array(&self) -> bool {
        self.text.starts_with('[')
    }

    pub(super) fn is_string(&self) -> bool {
        self.text.starts_with('"')
    }

    pub(super) fn is_number(&self) -> bool {
        self.text
            .starts_with(|first: char| first == '-' || first.is_ascii_digit())
    }

    fn of(raw: &'a RawValue, depth: usize) -> Self {
        let text = raw.get();
        let mut node = Self {
            text,
            ..Self::default()
        };
        let child = |raw| Self::of(raw, depth + 1);
        if depth < MAX_DEPTH && node.is_object() {
            let members: BTreeMap<String, &RawValue> = from_str(text).unwrap_or_default();
            node.members = members
                .into_iter()
                .map(|(name, raw)| (name, child(raw)))
                .collect();
        } else if depth < MAX_DEPTH && node.is_array() {
            let elements: Vec<&RawValue> = from_str(text).unwrap_or_default();
            node.elements = elements.into_iter().map(child).collect();
        }
        node.hash_content();
        node
    }

    fn hash_content(&mut self) {
        if self.members.is_empty() && self.elements.is_empty() {
            self.hash = hash_of(self.text);
            self.unordered_hash = self.hash;
        }
        for (name, member) in &self.members {
            self.hash = hash_of((self.hash, name, member.hash));
            self.unordered_hash = hash_of((self.unordered_hash, name, member.unordered_hash));
        }
        for element in &self.elements {
            self.hash = hash_of((self.hash, element.hash));
            self.unordered_hash = self.unordered_hash.wrapping_add(hash_of(element.unordered_hash));
        }
    }
}

/// Hash that is the same in every run.
pub(super) fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
