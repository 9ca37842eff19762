//! The behaviour of the library on which typed calls rely, and that `docs/calls.md` describes.

use std::{collections::BTreeMap, fmt::Debug, net::IpAddr};

use bytes::Bytes;
use rivven_transport::decode::MAX_DEPTH;
use serde::{Deserialize, de::IgnoredAny};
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
    let value = (Charge { cents: -500 }, None::<u8>, Old::Open, Old::Move(1, 2));
    let bytes = b"\x94\x81\xa5cents\xd1\xfe\x0c\xc0\xa4Open\x81\xa4Move\x92\x01\x02";
    assert_eq!(encode(&value).unwrap(), bytes);
    assert_eq!(decode(bytes).ok(), Some(value));
}

#[test]
fn every_value_arrives_unchanged() {
    check_same((u8::MAX, u16::MAX, u32::MAX, u64::MAX, u128::MAX, 1_u128 << 64));
    check_same((i8::MIN, i16::MIN, i32::MIN, i64::MIN, i128::MIN, i128::MAX));
    check_same([-1, i128::from(i64::MIN) - 1, -(1 << 64), -(1 << 64) - 1]);
    check_same((0.1_f32, 0.1_f64, f64::INFINITY, 'ä', String::from("text"), true));
    check_same([None, Some(0)]);
    check_same((
        Bytes::from("bytes"),
        vec![0_u8, 255],
        BTreeMap::from([((1, 2), Ping)]),
    ));
    check_same([New::Reset, New::Close { reason: None }, New::Open("door".into())]);
    check_same(json!({"none": null, "list": [null, [], {}, -1, 1.5]}));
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
fn a_struct_can_gain_an_optional_field() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Empty {}
    let text = Some(String::from("new"));
    assert_eq!(read_as(Empty {}), Ok(Note::default()));
    assert_eq!(
        read_as([Note { text }, Note::default()]),
        Ok([Empty {}, Empty {}])
    );
}

/// The manual warns of each of these.
#[test]
fn a_few_values_change_their_meaning() {
    assert_eq!(read_as(Some(None::<u8>)), Ok(None::<Option<u8>>));
    assert_eq!(read_as(-1_i128), Ok(u128::MAX));
}

#[test]
fn a_value_that_fits_another_type_keeps_its_meaning() {
    assert_eq!(read_as((0, 5, 1_u64 << 63)), Ok((0.0, 5.0, 2_f64.powi(63))));
    assert_eq!(read_as((0.5_f64, 5_u8)), Ok((0.5_f32, 5_u128)));
    assert_eq!(read_as(Charge { cents: 500_i64 }), Ok(Charge { cents: 500_u64 }));
    assert_eq!(
        read_as(Charge { cents: 500_u64 }),
        Ok(Charge { cents: Some(500_i16) })
    );
}

#[test]
fn a_value_of_an_incompatible_type_is_refused() {
    let error = read_as::<Charge<u64>>(Charge { cents: -5 }).unwrap_err();
    assert!(error.starts_with("field \"cents\": "), "{error}");
    check_refused::<u128>(-1_i64);
    check_refused::<Old>(0);
    check_refused::<Charge<u64>>((500,));
    check_refused::<Charge<u64>>(BTreeMap::from([(0, 500)]));
    check_refused::<f32>(0.1_f64);
    check_refused::<f32>(-(1 << 24) - 1);
    check_refused::<f64>((1_u64 << 53) + 1);
    check_refused::<Note>(Err::<Note, _>("sold out"));
    check_refused::<Note>(Ok::<_, ()>(Note::default()));
    check_refused::<Charge<u64>>(Err::<Charge<u64>, _>(5));
    check_refused::<u8>(256);
    check_refused::<i64>(u64::MAX);
    check_refused::<u64>(5.0);
    check_refused::<bool>(1);
    check_refused::<u64>("5");
    check_refused::<u64>(None::<u64>);
    check_refused::<Charge<u64>>(Note::default());
    check_refused::<(u64,)>(Charge { cents: 500 });
    check_refused::<Vec<(u8, u8)>>([(1, 2, 3)]);
    check_refused::<(u8, u8)>((1,));
    check_refused::<Note>(None::<Note>);
    check_refused::<Ping>(Err::<Ping, _>("sold out"));
    check_refused::<()>(Err::<(), _>("sold out"));
    check_refused::<Old>(New::Reset);
    check_refused::<Vec<Old>>([New::Open("Close".into())]);
    check_refused::<(New,)>((Old::Open, "door"));
}

#[test]
fn a_refusal_names_both_types() {
    let error = read_as::<u64>("hello").unwrap_err();
    assert_eq!(error, "invalid type: string \"hello\", expected u64");
}

#[test]
fn damaged_bytes_are_refused() {
    let bytes = encode(&json!({"list": [1, 500, "text", null], "float": 1.5})).unwrap();
    for length in 0..bytes.len() {
        decode::<Value>(&bytes[..length]).unwrap_err();
        decode::<IgnoredAny>(&bytes[..length]).unwrap_err();
    }
    for trailing in [0xc3, 0xcd, 0x91, 0] {
        decode::<u8>(&[1, trailing]).unwrap_err();
    }
    for head in [0xc6, 0xdb, 0xdd, 0xdf] {
        let huge = [head, 0xff, 0xff, 0xff, 0xff, 0xc0];
        decode::<Value>(&huge).unwrap_err();
        decode::<Vec<()>>(&huge).unwrap_err();
        decode::<IgnoredAny>(&huge).unwrap_err();
    }
}

#[test]
fn deep_nesting_is_refused_before_the_stack_overflows() {
    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "only its decoding is tested")]
    enum Filter {
        All,
        Not(Box<Self>),
    }
    /// Like a large enum in unoptimised code, it takes much of the stack for each level.
    #[derive(Debug)]
    struct Heavy;
    impl<'de> Deserialize<'de> for Heavy {
        fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
            let frame = [0_u8; 16 << 10];
            let inner = Vec::<Self>::deserialize(input);
            std::hint::black_box(&frame);
            inner.map(|_| Self)
        }
    }
    let filter = |depth| [b"\x81\xa3Not".repeat(depth), b"\xa3All".to_vec()].concat();
    decode::<Filter>(&filter(100)).unwrap();
    for error in [
        decode::<Filter>(&filter(MAX_DEPTH + 1)).unwrap_err(),
        decode::<Filter>(&filter(100_000)).unwrap_err(),
        decode::<Value>(&vec![0x91; 100_000]).unwrap_err(),
        decode::<Heavy>(&[0x91; 500]).unwrap_err(),
    ] {
        assert_eq!(error, DecodeError::TooDeep);
    }
}
