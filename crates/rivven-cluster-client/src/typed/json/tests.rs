//! Each case gives a stored text, a change by a release that knows only some of its fields, and the next text.

use std::collections::{BTreeMap, HashMap, HashSet};

use rivven_types::internal::SplitMix64;
use serde::Deserialize;

use super::*;

#[track_caller]
fn check<T: Serialize + DeserializeOwned>(stored: &'static str, change: impl FnOnce(&mut T), expected: &str) {
    assert_eq!(changed(stored, change).unwrap(), expected);
}

fn changed<T: Serialize + DeserializeOwned>(
    stored: impl Into<Bytes>,
    change: impl FnOnce(&mut T),
) -> Result<String, Explanation> {
    let (mut value, mut document) = Document::decode::<T>("k", stored.into())?;
    change(&mut value);
    document.set("k", &value)?;
    Ok(String::from_utf8(document.json().to_vec()).unwrap())
}

#[derive(Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Count {
    n: u64,
}

#[derive(Serialize, Deserialize)]
struct Item {
    name: String,
    n: u64,
}

fn item(name: &str, n: u64) -> Item {
    let name = name.to_owned();
    Item { name, n }
}

#[test]
fn unknown_fields_stay_to_the_letter() {
    check(
        r#" {"big": 123456789012345678901234567890, "n": 1, "q\"": {"pi": 3.141592653589793238462}} "#,
        |count: &mut Count| count.n += 1,
        r#"{"n":2,"big":123456789012345678901234567890,"q\"":{"pi": 3.141592653589793238462}}"#,
    );
    check(
        r#"{"a":{"n":1,"u":1},"b":{"n":1,"u":2}}"#,
        |map: &mut BTreeMap<String, Count>| {
            map.remove("a");
            map.insert("c".into(), Count::default());
        },
        r#"{"b":{"n":1,"u":2},"c":{"n":0}}"#,
    );
}

#[test]
fn unknown_fields_stay_through_several_changes() {
    let (mut count, mut document) = Document::decode::<Count>("k", r#"{"n":0,"u":1}"#.into()).unwrap();
    assert!(!document.set("k", &count).unwrap());
    for _ in 0..3 {
        count.n += 1;
        assert!(document.set("k", &count).unwrap());
    }
    assert_eq!(document.json(), r#"{"n":3,"u":1}"#);
}

#[test]
fn unknown_fields_move_with_their_elements() {
    const TWO: &str = r#"[{"name":"a","n":1,"u":"a"},{"name":"b","n":2,"u":"b"}]"#;
    check(
        TWO,
        |items: &mut Vec<Item>| items.insert(0, item("c", 3)),
        r#"[{"name":"c","n":3},{"name":"a","n":1,"u":"a"},{"name":"b","n":2,"u":"b"}]"#,
    );
    check(
        TWO,
        |items: &mut Vec<Item>| *items = vec![item("b", 3), item("a", 2)],
        r#"[{"name":"b","n":3,"u":"b"},{"name":"a","n":2,"u":"a"}]"#,
    );
    check(
        TWO,
        |items: &mut Vec<Item>| *items = vec![item("b", 2), item("c", 3)],
        r#"[{"name":"b","n":2,"u":"b"},{"name":"c","n":3}]"#,
    );
    check(
        r#"[{"n":0,"u":1},{"n":0,"u":2}]"#,
        |counts: &mut Vec<Count>| counts[0].n = 1,
        r#"[{"n":1,"u":1},{"n":0,"u":2}]"#,
    );
}

#[test]
fn an_element_with_another_id_inherits_nothing() {
    #[derive(Serialize, Deserialize)]
    struct Order {
        id: u64,
        state: String,
    }
    check(
        r#"[{"id":1,"state":"new","u":1}]"#,
        |orders: &mut Vec<Order>| orders[0].id = 2,
        r#"[{"id":2,"state":"new"}]"#,
    );
}

#[test]
fn collections_without_an_order_keep_unknown_fields() {
    let stored = Vec::from_iter((0..50).map(|n| format!(r#"{{"n":{n},"u":{n}}}"#)));
    let grow = |set: &mut HashSet<Count>| set.extend((50..200).map(|n| Count { n }));
    let next = changed(format!("[{}]", stored.join(",")), grow).unwrap();
    assert!(stored.iter().all(|element| next.contains(element)));
    assert_eq!(next.matches("\"u\"").count(), 50);

    let stored = Vec::from_iter((0..50).map(|n| format!(r#""{n}":{{"n":{n},"u":{n}}}"#)));
    let shrink = |map: &mut HashMap<u64, Count>| assert!(map.remove(&0).is_some());
    let next = changed(format!("{{{}}}", stored.join(",")), shrink).unwrap();
    assert!(stored[1..].iter().all(|entry| next.contains(entry)));
    assert_eq!(next.matches("\"u\"").count(), 49);
}

#[test]
fn an_alias_is_no_unknown_field() {
    #[derive(Serialize, Deserialize)]
    struct Renamed {
        #[serde(alias = "old", default, skip_serializing_if = "Option::is_none")]
        new: Option<Count>,
    }
    const OLD: &str = r#"{"old":{"n":1,"u":1},"v":2}"#;
    check(
        OLD,
        |value: &mut Renamed| value.new = Some(Count { n: 2 }),
        r#"{"new":{"n":2,"u":1},"v":2}"#,
    );
    check(OLD, |value: &mut Renamed| value.new = None, r#"{"v":2}"#);
    let many = format!("[{}]", vec![OLD; 1_000].join(","));
    let next = changed(many, |all: &mut Vec<Renamed>| all.truncate(999)).unwrap();
    assert_eq!(next.matches(r#"{"new":{"n":1,"u":1},"v":2}"#).count(), 999);
}

#[test]
fn a_field_that_is_left_out_is_no_unknown_field() {
    #[derive(Serialize, Deserialize)]
    struct Sparse {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u64>,
        #[serde(default, skip_serializing_if = "is_zero")]
        count: Count,
        #[serde(default, skip_serializing)]
        legacy: u64,
    }
    fn is_zero(count: &Count) -> bool {
        count.n == 0
    }
    check(
        r#"{"tags":[1],"u":1}"#,
        |sparse: &mut Sparse| sparse.tags.clear(),
        r#"{"u":1}"#,
    );
    check(
        r#"{"tags":[],"legacy":7,"count":{"n":0,"u":1}}"#,
        |sparse: &mut Sparse| sparse.tags.push(sparse.legacy),
        r#"{"tags":[7],"count":{"n":0,"u":1}}"#,
    );
    check(
        r#"{"count":{"n":0,"u":1}}"#,
        |sparse: &mut Sparse| sparse.count.n = 1,
        r#"{"count":{"n":1,"u":1}}"#,
    );
}

#[test]
fn flattened_structs_and_tagged_enums_keep_unknown_fields() {
    #[derive(Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        count: Count,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        One(Count),
    }
    check(
        r#"{"n":1,"u":1}"#,
        |flat: &mut Flat| flat.count.n = 2,
        r#"{"n":2,"u":1}"#,
    );
    check(
        r#"{"type":"One","n":1,"u":1}"#,
        |Tagged::One(count): &mut Tagged| count.n = 2,
        r#"{"type":"One","n":2,"u":1}"#,
    );
}

#[test]
fn numbers_are_exact() {
    let mut random = SplitMix64(1);
    let floats = (0..2_000).map(|_| f64::from_bits(random.bits()));
    let value = (
        u128::MAX,
        Vec::from_iter(floats.filter(|float| float.is_finite())),
    );
    let read: (u128, Vec<f64>) = decode("k", &encode("k", &value).unwrap()).unwrap();
    assert_eq!(read, value);
    check(
        "[0.1234567890123,1]",
        |pair: &mut (f32, u64)| pair.1 = 2,
        "[0.1234567890123,2]",
    );
}

#[test]
fn a_value_that_could_not_be_read_again_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct WithoutDefault {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u64>,
    }
    let deep = (0..200).fold(serde_json::Value::Null, |inner, _| vec![inner].into());
    let refusals = [
        encode("k", &f64::NAN),
        encode("k", &vec![Some(f32::INFINITY)]),
        encode("k", &BTreeMap::from([((1, 2), 3)])),
        encode("k", &WithoutDefault { tags: Vec::new() }),
        encode("k", &deep),
        changed("null", |value: &mut Option<f64>| *value = Some(f64::NAN)).map(Bytes::from),
    ];
    for refusal in refusals {
        assert_eq!(refusal.unwrap_err().code, "value-not-encodable");
    }
}

#[test]
fn a_text_that_is_not_the_json_of_the_type_is_refused_briefly() {
    let long = format!("\"{}\"", "ä".repeat(10_000));
    for json in ["", "[1,]", "[1] // one", "[1] 2", "[-1]", &long] {
        let error = decode::<Vec<u64>>("the/key", json.as_bytes()).unwrap_err();
        assert_eq!(error.code, "value-not-decodable");
        assert!(error.cause.contains("the/key") && error.cause.len() < 1_000);
    }
}

#[test]
fn an_unknown_field_may_be_very_deep() {
    let deep = format!("{}{}", "[".repeat(1_000), "]".repeat(1_000));
    let next = changed(format!(r#"{{"n":1,"u":{deep}}}"#), |count: &mut Count| {
        count.n = 2
    });
    assert_eq!(next.unwrap(), format!(r#"{{"n":2,"u":{deep}}}"#));
}

#[test]
fn the_search_for_unknown_fields_is_bounded() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(from = "BTreeMap<String, u64>")]
    struct Lowercase(BTreeMap<String, u64>);
    impl From<BTreeMap<String, u64>> for Lowercase {
        fn from(map: BTreeMap<String, u64>) -> Self {
            Self(
                map.into_iter()
                    .map(|(name, n)| (name.to_lowercase(), n))
                    .collect(),
            )
        }
    }
    let stored = encode(
        "k",
        &BTreeMap::from_iter((0..200_u64).map(|n| (format!("K{n}"), n))),
    )
    .unwrap();
    let refusal = changed(stored, |map: &mut Lowercase| map.0.clear()).unwrap_err();
    assert_eq!(refusal.code, "value-not-encodable");
}
