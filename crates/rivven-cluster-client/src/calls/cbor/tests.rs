use std::{collections::BTreeMap, fmt::Debug, net::IpAddr};

use bytes::Bytes;
use rivven_transport::decode::DecodeError;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use super::*;

/// Writes `value`, and reads it as the type of another release.
fn read_as<T: DeserializeOwned>(value: impl Serialize) -> Result<T, String> {
    decode(&encode(&value).unwrap()).map_err(|error| error.to_string())
}

#[track_caller]
fn check_same<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    assert_eq!(read_as::<T>(&value).as_ref(), Ok(&value));
    read_as::<IgnoredAny>(&value).unwrap();
}

#[track_caller]
fn check_refused<T: DeserializeOwned + Debug>(value: impl Serialize) {
    read_as::<T>(value).unwrap_err();
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Ping;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Charge<T> {
    cents: T,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Note {
    text: Option<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Old {
    Open,
    Close,
    Move(u8, u8),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum New {
    Reset,
    Close { reason: Option<String> },
    Open(String),
}

/// See `docs/formats/wire.md`.
#[test]
fn golden_vector() {
    let value = (
        Charge { cents: -500 },
        Some(None::<u8>),
        Old::Open,
        Old::Move(1, 2),
        Ping,
    );
    let bytes = b"\x85\xa1\x65cents\x39\x01\xf3\xc6\xf6\x64Open\xc7\xa1\x64Move\x82\x01\x02\xa0";
    assert_eq!(encode(&value).unwrap(), bytes);
    assert_eq!(decode(bytes).ok(), Some(value));
}

#[test]
fn every_value_arrives_unchanged() {
    check_same((u8::MAX, u16::MAX, u32::MAX, u64::MAX, u128::MAX, 1_u128 << 64));
    check_same((i8::MIN, i16::MIN, i32::MIN, i64::MIN, i128::MIN, i128::MAX));
    check_same([-1, i128::from(i64::MIN) - 1, -(1 << 64), -(1 << 64) - 1]);
    check_same((0.1_f32, 0.1_f64, f64::INFINITY, 'ä', String::from("text"), true));
    check_same([None, Some(None), Some(Some(None)), Some(Some(Some(())))]);
    check_same([None, Some(None), Some(Some(None)), Some(Some(Some(0)))]);
    check_same((
        Bytes::from("bytes"),
        vec![0_u8, 255],
        BTreeMap::from([((1, 2), Ping)]),
    ));
    check_same([New::Reset, New::Close { reason: None }, New::Open("door".into())]);
    check_same(json!({"none": null, "list": [null, [], {}, -1, 1.5]}));
    check_same([None, Some(Value::Null)]);
}

#[test]
fn flattened_structs_and_tagged_enums_arrive_unchanged() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Dial { to: IpAddr, step: Old, note: Option<u8> },
        Nothing,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(i64),
        Steps(Vec<Old>),
        Nothing,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flat {
        id: Untagged,
        #[serde(flatten)]
        tagged: Tagged,
    }
    let dial = |step| Tagged::Dial {
        to: [10, 0, 0, 1].into(),
        step,
        note: None,
    };
    for (id, tagged) in [
        (Untagged::Number(-1), dial(Old::Open)),
        (
            Untagged::Steps(vec![Old::Open, Old::Move(1, 2)]),
            dial(Old::Move(1, 2)),
        ),
        (Untagged::Nothing, Tagged::Nothing),
    ] {
        check_same([Flat { id, tagged }]);
    }
}

#[test]
fn a_struct_or_variant_can_gain_an_optional_field() {
    let text = || Some(String::from("new"));
    assert_eq!(read_as(Ping), Ok(Note::default()));
    assert_eq!(read_as(Note { text: text() }), Ok(Ping));
    assert_eq!(read_as(Old::Close), Ok(New::Close { reason: None }));
    let closes = [New::Close { reason: text() }, New::Close { reason: None }];
    assert_eq!(read_as(closes), Ok([Old::Close, Old::Close]));
}

#[test]
fn a_value_that_fits_another_type_keeps_its_meaning() {
    assert_eq!(read_as(Charge { cents: 500_i64 }), Ok(Charge { cents: 500_u64 }));
    assert_eq!(
        read_as(Charge { cents: 500_u128 }),
        Ok(Charge { cents: Some(500_i16) })
    );
}

#[test]
fn a_value_of_an_incompatible_type_is_refused() {
    let error = read_as::<Charge<Charge<u64>>>(Charge {
        cents: Charge { cents: -5 },
    });
    assert_eq!(
        error.unwrap_err(),
        "field \"cents.cents\": expected u64, found the integer -5"
    );
    check_refused::<u8>(256);
    check_refused::<i64>(u64::MAX);
    check_refused::<i128>(u128::MAX);
    check_refused::<u128>(i128::MIN);
    check_refused::<u64>(5.0);
    check_refused::<f64>(5);
    check_refused::<f32>(0.1_f64);
    check_refused::<bool>(1);
    check_refused::<u64>("5");
    check_refused::<u64>(None::<u64>);
    check_refused::<String>(Bytes::from("text"));
    check_refused::<Charge<u64>>((500,));
    check_refused::<Charge<u64>>(BTreeMap::from([(0, 500)]));
    check_refused::<Charge<u64>>(Note::default());
    check_refused::<(u64,)>(Charge { cents: 500 });
    check_refused::<Vec<(u8, u8)>>([(1, 2, 3)]);
    check_refused::<(u8, u8)>((1,));
    check_refused::<Note>(None::<Note>);
    check_refused::<Note>(Err::<Note, _>("sold out"));
    check_refused::<Ping>(Err::<Ping, _>("sold out"));
    check_refused::<()>(Err::<(), _>("sold out"));
    check_refused::<Old>(New::Reset);
    check_refused::<Old>(0);
    check_refused::<Vec<Old>>([New::Open("Close".into())]);
    check_refused::<(New,)>((Old::Open, "door"));
}

#[test]
fn damaged_bytes_are_refused() {
    let bytes = encode(&json!({"list": [1, 500, "text", null], "float": 1.5})).unwrap();
    for length in 0..bytes.len() {
        decode::<Value>(&bytes[..length]).unwrap_err();
        decode::<IgnoredAny>(&bytes[..length]).unwrap_err();
    }
    decode::<u8>(&[1, 2]).unwrap_err();
    for head in [0x5b, 0x7b, 0x9b, 0xbb] {
        let huge = [head, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, NULL];
        decode::<Value>(&huge).unwrap_err();
        decode::<Vec<()>>(&huge).unwrap_err();
        decode::<IgnoredAny>(&huge).unwrap_err();
    }
}

#[test]
fn deep_nesting_is_refused_before_the_stack_overflows() {
    #[derive(Debug, Deserialize)]
    struct Chain(#[expect(dead_code, reason = "only its decoding is tested")] Option<Box<Self>>);
    let lists = vec![0x81; 100_000];
    for error in [
        decode::<Value>(&lists).unwrap_err(),
        decode::<IgnoredAny>(&lists).unwrap_err(),
        decode::<Chain>(&[0]).unwrap_err(),
    ] {
        assert_eq!(error.to_string(), DecodeError::TooDeep.to_string());
    }
}
