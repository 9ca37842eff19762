//! The limited decoder reads what postcard reads, and refuses every way to nest.

use std::{assert_matches, collections::BTreeMap};

use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use super::*;

/// Type with every shape of serde's data model that postcard has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Leaf,
    Newtype(Box<Self>),
    Tuple(u8, Box<Self>),
    Struct { inner: Box<Self> },
    List(Vec<Self>),
    Map(BTreeMap<u8, Self>),
    Optional(Option<Box<Self>>),
    Wrapped(Wrapper),
    Pair(Pair),
    Plain(bool, i8, i64, u128, char, String, Unit, (), [u16; 2]),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Wrapper(Box<Shape>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Pair(u8, Box<Shape>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

/// Bytes that open one more [`Shape`], for each way to nest.
const OPENINGS: [&[u8]; 8] = [&[1], &[2, 0], &[3], &[4, 1], &[5, 1, 0], &[6, 1], &[7], &[8, 0]];

fn nested(opening: &[u8], count: usize) -> Vec<u8> {
    [opening.repeat(count), vec![0]].concat()
}

#[test]
fn every_way_to_nest_is_refused_before_the_stack_ends() {
    for opening in OPENINGS {
        assert!(exact::<Shape>(&nested(opening, 50)).is_ok(), "{opening:?}");
        let deep = nested(opening, 1_000_000);
        assert_eq!(exact::<Shape>(&deep), Err(DecodeError::TooDeep), "{opening:?}");
        assert_eq!(prefix::<Shape>(&deep), Err(DecodeError::TooDeep), "{opening:?}");
    }
}

#[test]
fn the_documented_depth_is_accepted_and_one_more_is_not() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Chain {
        End,
        Link(Box<Self>),
    }
    assert!(exact::<Chain>(&nested(&[1], MAX_DEPTH - 1)).is_ok());
    assert_eq!(
        exact::<Chain>(&nested(&[1], MAX_DEPTH)),
        Err(DecodeError::TooDeep)
    );
}

#[test]
fn large_levels_are_refused_before_the_count_is_reached() {
    /// Holds 16 KiB on the stack while its successor is decoded.
    #[derive(Debug, PartialEq, Deserialize)]
    struct Heavy([[u128; 32]; 32], Option<Box<Self>>);
    let level = [vec![0; 32 * 32], vec![1]].concat();
    assert_eq!(exact::<Heavy>(&level.repeat(200)), Err(DecodeError::TooDeep));
}

#[test]
fn a_list_of_empty_elements_cannot_claim_any_length() {
    let claimed = |length: u64| postcard::to_vec(&length).unwrap();
    assert_eq!(exact::<Vec<()>>(&claimed(1_000)).unwrap().len(), 1_000);
    assert_matches!(
        exact::<Vec<()>>(&claimed(1 << 60)),
        Err(DecodeError::Malformed(_))
    );
}

#[test]
fn only_exact_refuses_trailing_bytes() {
    assert_eq!(prefix::<u8>(&[7, 0, 0]), Ok(7));
    assert_eq!(exact::<u8>(&[7, 0, 0]), Err(DecodeError::TrailingBytes(2)));
}

#[test]
fn plain_values_make_the_round_trip() {
    let shape = Shape::Plain(
        true,
        -3,
        i64::MIN,
        u128::MAX,
        'é',
        "text".into(),
        Unit,
        (),
        [1, 300],
    );
    assert_eq!(exact(&postcard::to_vec(&shape).unwrap()), Ok(shape));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5_000))]

    /// Small bytes are mostly valid variants and lengths.
    #[test]
    fn any_bytes_are_read_as_postcard_reads_them(bytes in prop::collection::vec(0_u8..10, 0..40)) {
        prop_assert_eq!(prefix::<Shape>(&bytes).ok(), postcard::from_bytes::<Shape>(&bytes).ok());
    }
}

/// Whether `value` is accepted as a `T`, when its shape comes with it.
fn is_accepted_as<T: serde::de::DeserializeOwned>(value: impl Serialize) -> bool {
    let bytes = encoding::to_vec(&value).unwrap();
    checked::<T>(&bytes, Some(shape_of(&value))).is_ok()
}

#[test]
fn a_value_that_was_written_with_other_types_is_refused() {
    assert_eq!(checked::<u64>(&[0xe8, 7], None), Ok(1_000));
    let shape = Some(shape_of(&500_i64));
    assert_eq!(checked::<u64>(&[0xe8, 7], shape), Err(DecodeError::OtherTypes));
    assert!(!is_accepted_as::<u64>(Some(500_u64)));
    assert!(!is_accepted_as::<u64>(vec![500_u64]));
    assert!(!is_accepted_as::<u64>(1.5_f64));
    assert!(!is_accepted_as::<u8>(-1_i8));
    assert!(!is_accepted_as::<u64>((1_u64, 2_u64)));
    assert!(!is_accepted_as::<(u64, u8)>((1_u8, 2_u64)));
    assert!(!is_accepted_as::<Vec<u32>>(vec![1_i32]));
    assert!(!is_accepted_as::<Result<u64, ()>>(Ok::<i64, ()>(1)));
}

#[test]
fn types_that_give_the_bytes_the_same_meaning_are_accepted() {
    #[derive(Serialize, Deserialize)]
    enum Step {
        Move { by: (i8, f32), to: std::net::IpAddr },
        Say(char, bool),
        Stop,
    }
    let to = [10, 0, 0, 1].into();
    let steps = [Step::Move { by: (1, 0.5), to }, Step::Say('a', true), Step::Stop];
    assert!(is_accepted_as::<[Step; 3]>(steps));
    let map = BTreeMap::from([("key", Some(1_u16))]);
    assert!(is_accepted_as::<BTreeMap<String, Option<u64>>>(map));
    assert!(is_accepted_as::<(Vec<u8>, u8)>((c"bytes", 1_u8)));
    assert!(is_accepted_as::<Result<u64, String>>(Ok::<u32, ()>(1)));
}

#[test]
fn an_answer_is_checked_if_its_shape_follows() {
    let shaped = [&[0xe8, 7][..], &shape_of(&500_i64).to_be_bytes()].concat();
    assert_eq!(answer::<i32>(&shaped), Ok(500));
    assert_eq!(answer::<u64>(&shaped), Err(DecodeError::OtherTypes));
    assert_eq!(answer::<(i64, u8)>(&shaped), Err(DecodeError::OtherTypes));
    assert_eq!(answer::<i64>(&shaped[..2]), Ok(500));
}

/// See `docs/formats/wire.md`.
#[test]
fn golden_shape() {
    assert_eq!(shape_of(&("ann", 500_i64)), 0xe974_1a3e);
}
