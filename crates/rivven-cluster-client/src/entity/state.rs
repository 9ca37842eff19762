//! Reads the state of an entity whose type has gained fields since it was stored.
//!
//! JSON that the type reads is taken as it is. Otherwise it gets members from the JSON of the type's default, but only those
//! without which it stays unreadable. So a map does not regain a removed entry, nor an option a removed value.

use std::collections::BTreeMap;

use bytes::Bytes;
use rivven_types::Explanation;
use serde_json::value::RawValue;

use super::declaration::Entity;
use crate::typed::json::{self, Document};

type Members = BTreeMap<String, Box<RawValue>>;

/// Meaning of two objects that each have one member, of different names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Singles {
    /// Variants of an enum, which a second member would make unreadable.
    Variants,
    /// A struct whose only field was replaced.
    Fields,
}

/// Entity that is stored in `key`, or a new one, with the document that keeps its unknown fields.
///
/// # Errors
/// The type cannot read `stored`, or cannot write its value.
pub fn load<E: Entity>(key: &str, stored: Option<Bytes>) -> Result<(E, Document), Explanation> {
    let Some(stored) = stored else {
        let entity = E::default();
        let document = Document::new(key, &entity)?;
        return Ok((entity, document));
    };
    Document::decode(key, stored.clone())
        .or_else(|error| Document::decode(key, completed::<E>(key, &stored).ok_or(error)?))
}

/// Entity that is stored in `key`.
pub(super) fn decode<E: Entity>(key: &str, stored: &[u8]) -> Result<E, Explanation> {
    json::decode(key, stored).or_else(|error| json::decode(key, &completed::<E>(key, stored).ok_or(error)?))
}

fn completed<E: Entity>(key: &str, stored: &[u8]) -> Option<Bytes> {
    let default = Document::new(key, &E::default()).ok()?;
    let is_readable = |json: &RawValue| json::decode::<E>(key, json.get().as_bytes()).is_ok();
    let complete = |singles| complete(stored, default.json(), singles, &is_readable);
    complete(Singles::Variants).or_else(|| complete(Singles::Fields))
}

/// Adds the members of `default` to `stored` that it needs to be readable. `None` if these do not help.
fn complete(
    stored: &[u8],
    default: &[u8],
    singles: Singles,
    is_readable: &dyn Fn(&RawValue) -> bool,
) -> Option<Bytes> {
    let stored: &RawValue = serde_json::from_slice(stored).ok()?;
    let default: &RawValue = serde_json::from_slice(default).ok()?;
    let mut is_added = Vec::new();
    let mut best = fill(stored, default, singles, &mut || {
        is_added.push(true);
        true
    })?;
    if !is_readable(&best) {
        return None;
    }
    for candidate in 0..is_added.len() {
        let mut without = is_added.clone();
        *without.get_mut(candidate)? = false;
        let mut choices = without.iter().copied();
        let smaller = fill(stored, default, singles, &mut || choices.next() == Some(true))?;
        if is_readable(&smaller) {
            best = smaller;
            is_added = without;
        }
    }
    Some(Bytes::copy_from_slice(best.get().as_bytes()))
}

/// Copy of `stored` with members of `default` that it lacks, at any depth of objects. `adds` decides on each in turn.
fn fill(
    stored: &RawValue,
    default: &RawValue,
    singles: Singles,
    adds: &mut dyn FnMut() -> bool,
) -> Option<Box<RawValue>> {
    let members_of = |value: &RawValue| serde_json::from_str::<Members>(value.get()).ok();
    let Some((mut members, defaults)) = members_of(stored).zip(members_of(default)) else {
        return Some(stored.to_owned());
    };
    let is_enum = singles == Singles::Variants && members.len() == 1 && defaults.len() == 1;
    for (name, default) in defaults {
        match members.get_mut(&name) {
            Some(member) => *member = fill(member, &default, singles, adds)?,
            None if !is_enum && adds() => drop(members.insert(name, default)),
            None => {}
        }
    }
    serde_json::value::to_raw_value(&members).ok()
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Door {
        Open { since: u64 },
        Locked { key: u64 },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Limits {
        lines: u64,
        members: u64,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Room {
        total: u128,
        door: Door,
        limits: Limits,
        roles: BTreeMap<String, u8>,
        #[serde(skip_serializing_if = "Option::is_none")]
        topic: Option<String>,
        language: String,
    }

    impl Default for Room {
        fn default() -> Self {
            Self {
                total: 0,
                door: Door::Open { since: 0 },
                limits: Limits { lines: 9, members: 5 },
                roles: [("admin".into(), 1), ("guest".into(), 2)].into(),
                topic: Some("welcome".into()),
                language: "en".into(),
            }
        }
    }

    impl Entity for Room {
        const NAME: &'static str = "rooms";
    }

    #[test]
    fn only_the_fields_that_the_type_needs_come_from_its_default() {
        let stored = r#"{"total":340282366920938463463374607431768211455,"door":{"Locked":{"key":3}},
            "limits":{"lines":1},"roles":{"guest":7},"later":true}"#;
        let (mut room, mut document) = load::<Room>("key", Some(stored.into())).unwrap();
        let expected = Room {
            total: u128::MAX,
            door: Door::Locked { key: 3 },
            limits: Limits { lines: 1, members: 5 },
            roles: [("guest".into(), 7)].into(),
            topic: None,
            language: "en".into(),
        };
        assert_eq!(room, expected);
        assert_eq!(decode::<Room>("key", stored.as_bytes()).unwrap(), expected);

        room.total = 1;
        document.set("key", &room).unwrap();
        let written = str::from_utf8(document.json()).unwrap();
        assert!(written.contains(r#""later":true"#), "{written}");
    }

    #[test]
    fn the_only_field_of_a_struct_can_be_replaced() {
        #[derive(Default, Serialize, Deserialize)]
        struct Tally {
            total: u64,
        }

        impl Entity for Tally {
            const NAME: &'static str = "tallies";
        }

        assert_eq!(decode::<Tally>("key", br#"{"count":7}"#).unwrap().total, 0);
    }

    #[test]
    fn a_field_of_another_type_is_not_replaced_by_its_default() {
        for stored in [r#"{"total":"many"}"#, "[]", "null", "no json"] {
            let error = decode::<Room>("key", stored.as_bytes()).unwrap_err();
            assert_eq!(error.code, "value-not-decodable", "{stored}");
        }
    }
}
