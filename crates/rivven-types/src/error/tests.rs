//! The table of codes, and the explanations that `explain!` makes.

use alloc::{collections::BTreeSet, string::ToString as _};

use crate::{ErrorClass, Explain as _, Explanation, codes, explain, internal::without_links};

#[derive(PartialEq)]
enum Outcome {
    NotDone,
    Unknown,
}

enum Inner {
    Missing { key: &'static str },
    Late,
}

explain! {
    impl Inner -> &'static str {
        Self::Missing { key } => KEY_NOT_FOUND("there is no key {key}") remedy("list {} keys", "all"),
        Self::Late => DEADLINE("no answer"),
    }
}

enum Outer {
    Same(Inner),
    Read(Inner),
    Query(Inner),
    Unavailable { was_sent: bool },
}

impl Outer {
    fn outcome(&self) -> Outcome {
        match self {
            Self::Unavailable { was_sent: true } => Outcome::Unknown,
            _ => Outcome::NotDone,
        }
    }
}

explain! {
    impl Outer -> &str, Outcome {
        Self::Same(error) => from(error),
        Self::Read(error) => from(error, "cannot read: "),
        Self::Query(error) => QUERY_FAILED("the query failed: ") because(error) remedy("then repeat"),
        Self::Unavailable { was_sent } if *was_sent => STATE_UNAVAILABLE("no answer"),
        Self::Unavailable { .. } => STATE_UNAVAILABLE("no replica"),
    }
}

#[test]
fn a_nested_error_keeps_its_remedy_apart_whatever_its_cause_contains() {
    let missing = || Inner::Missing { key: "a; b" };
    for (error, code, cause, remedy) in [
        (
            Outer::Same(missing()),
            codes::KEY_NOT_FOUND,
            "there is no key a; b",
            "list all keys",
        ),
        (
            Outer::Read(missing()),
            codes::KEY_NOT_FOUND,
            "cannot read: there is no key a; b",
            "list all keys",
        ),
        (
            Outer::Query(missing()),
            codes::QUERY_FAILED,
            "the query failed: there is no key a; b",
            "list all keys; then repeat",
        ),
    ] {
        let expected = Explanation::new(code, cause).with_remedy(remedy);
        assert_eq!(error.code(), code);
        assert_eq!(error.explain(), expected);
        assert_eq!(error.to_string(), expected.to_string());
    }
}

#[test]
fn the_outcome_of_an_error_decides_whether_its_class_is_unknown() {
    let class = |error: Outer| error.explain().class;
    assert_eq!(class(Outer::Unavailable { was_sent: true }), ErrorClass::Unknown);
    assert_eq!(
        class(Outer::Unavailable { was_sent: false }),
        ErrorClass::Unavailable
    );
    assert_eq!(Inner::Late.explain().class, ErrorClass::Unknown);
    assert_eq!(class(Outer::Read(Inner::Late)), ErrorClass::Unavailable);
}

#[test]
fn the_text_of_a_peer_is_all_cause_unless_it_ends_with_the_remedy_of_its_code() {
    let whole = Explanation::from_message("empty-key", "a; b");
    assert_eq!(whole, Explanation::new(codes::EMPTY_KEY, "a; b"));
    let remedy = codes::EMPTY_KEY.default_remedy();
    assert_eq!(whole.remedy_or_default().as_ref(), Some(&remedy));

    let advised = whole.with_remedy(remedy);
    assert_eq!(
        Explanation::from_message("empty-key", &advised.to_string()),
        advised
    );
}

#[test]
fn an_unlisted_code_has_a_class_and_no_remedy() {
    let own = Explanation::from_message("sold-out", "no seat is left");
    assert_eq!(own.class, ErrorClass::OF_UNLISTED_CODE);
    assert_eq!(own.remedy_or_default(), None);
}

#[test]
fn every_code_has_one_row_with_a_meaning_and_a_remedy() {
    let mut names = BTreeSet::new();
    for code in codes::all() {
        assert!(names.insert(code.as_str()), "{code} has two rows");
        for case in code.cases() {
            assert!(!case.meaning.is_empty() && !case.remedy.is_empty(), "{code}");
        }
    }
}

#[test]
fn a_link_becomes_its_text_and_its_page() {
    let plain = without_links("run `a [b]`, or [reset it](operating/x.md#y), and [go](z.md)");
    assert_eq!(
        plain,
        "run `a [b]`, or reset it (docs/operating/x.md#y), and go (docs/z.md)"
    );
}

#[test]
fn a_code_with_several_remedies_gives_the_first_and_points_to_the_others() {
    let expected = "correct the request, and repeat it. For other causes, see `rivven-node explain invalid-group-request`";
    assert_eq!(codes::INVALID_GROUP_REQUEST.default_remedy(), expected);
}
