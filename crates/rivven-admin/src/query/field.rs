//! Fields of a typed request. The type of a field decides how the server reads it, how a client writes it, and how the
//! OpenAPI document describes it.
//!
//! | Type | In the request |
//! |---|---|
//! | a [`Parameter`] | required; in the path if the path has its name, else in the query |
//! | `Option` of a [`Parameter`] | optional |
//! | `Vec` of a [`Parameter`] | optional list, separated by commas |
//! | `bool` | `true`, or `false` by default |
//! | [`Json`], [`Bytes`], [`OptionalBody`] | the body |
//! | a struct of [`parameters!`] | each of its fields |

use std::{fmt, marker::PhantomData};

use bytes::Bytes;
use rivven_cluster::{Consistency, membership::MemberRole, topics::ZoneRule};
use rivven_types::codes;
use serde::{Serialize, de::DeserializeOwned};

use super::{Query, bad_parameter};
use crate::{
    api::schema::{Describe, Described as _, Raw},
    error::ApiError,
};

/// Value that has a text in a path or a query.
pub(crate) trait Parameter: Sized {
    const KIND: Kind;

    fn from_text(text: &str) -> Option<Self>;

    fn to_text(&self) -> String;
}

/// Valid values of a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Text,
    Flag,
    Number { maximum: u64 },
    Choice(&'static [&'static str]),
}

/// Field of a request, or a struct of such fields.
pub(crate) trait Field: Sized {
    const HAS_BODY: bool = false;

    /// Takes the field `name` out of `query`. A body stays empty, because it is read once the sender is checked.
    fn from_query(name: &str, query: &mut Query) -> Result<Self, ApiError>;

    fn set_body(&mut self, _: &Bytes) {}

    fn write(&self, name: &'static str, written: &mut Written);

    fn explain(name: &'static str, text: &'static str, described: &mut Description);
}

/// Fields of a request that a client sends, before percent-encoding.
#[derive(Default)]
pub(crate) struct Written {
    pub(crate) parameters: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
}

/// Fields of an operation, for the OpenAPI document and the manual.
#[derive(Default)]
pub(crate) struct Description {
    pub(crate) parameters: Vec<ParameterDescription>,
    pub(crate) body: Option<Describe>,
}

pub(crate) struct ParameterDescription {
    pub(crate) name: &'static str,
    pub(crate) text: &'static str,
    pub(crate) kind: Kind,
    pub(crate) is_required: bool,
}

impl Description {
    pub(crate) fn has(&self, name: &str) -> bool {
        self.parameters.iter().any(|parameter| parameter.name == name)
    }

    fn add(&mut self, name: &'static str, text: &'static str, kind: Kind, is_required: bool) {
        self.parameters.push(ParameterDescription {
            name,
            text,
            kind,
            is_required,
        });
    }
}

/// Defines a public struct whose fields are those of a request. Their comments appear in the OpenAPI document.
macro_rules! parameters {
    ($(#[$attribute:meta])* $name:ident) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, Default)]
        pub struct $name;

        $crate::query::field::parameters!(@impl $name {});
    };
    ($(#[$attribute:meta])* $name:ident $(<$key:ident>)? { $($(#[doc = $text:literal])+ $field:ident: $type:ty,)+ }) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, Default)]
        pub struct $name $(<$key>)? { $($(#[doc = $text])+ pub $field: $type,)+ }

        $crate::query::field::parameters!(@impl $name $(<$key>)? { $(concat!($($text),+), $field: $type,)+ });
    };
    (@impl $name:ident $(<$key:ident>)? { $($text:expr, $field:ident: $type:ty,)* }) => {
        #[allow(unused_variables, reason = "a request may have no fields")]
        impl $(<$key: $crate::query::field::Parameter>)? $crate::query::field::Field for $name $(<$key>)? {
            const HAS_BODY: bool = false $(|| <$type as $crate::query::field::Field>::HAS_BODY)*;

            fn from_query(_: &str, query: &mut $crate::query::Query) -> Result<Self, $crate::error::ApiError> {
                Ok(Self { $(
                    $field: $crate::query::field::Field::from_query(stringify!($field).trim_start_matches("r#"), query)?,
                )* })
            }

            fn set_body(&mut self, body: &::bytes::Bytes) {
                $($crate::query::field::Field::set_body(&mut self.$field, body);)*
            }

            fn write(&self, _: &'static str, written: &mut $crate::query::field::Written) {
                $($crate::query::field::Field::write(&self.$field, stringify!($field).trim_start_matches("r#"), written);)*
            }

            fn explain(_: &'static str, _: &'static str, described: &mut $crate::query::field::Description) {
                $(<$type as $crate::query::field::Field>::explain(
                    stringify!($field).trim_start_matches("r#"),
                    $text.trim_ascii(),
                    described,
                );)*
            }
        }
    };
}

/// Makes an enum a [`Parameter`], with a text for each variant that a request may name.
macro_rules! choices {
    ($type:ty { $($text:literal => $variant:ident),+ }) => {
        impl $crate::query::field::Parameter for $type {
            const KIND: $crate::query::field::Kind = $crate::query::field::Kind::Choice(&[$($text),+]);

            fn from_text(text: &str) -> Option<Self> {
                match text {
                    $($text => Some(Self::$variant),)+
                    _ => None,
                }
            }

            fn to_text(&self) -> String {
                let choices = [$((Self::$variant, $text)),+];
                let chosen = choices.into_iter().find(|(variant, _)| variant == self);
                // The server refuses the empty text.
                chosen.map_or("", |(_, text)| text).to_owned()
            }
        }
    };
}

macro_rules! parsed {
    ($($type:ty: $kind:expr;)+) => {$(
        impl Parameter for $type {
            const KIND: Kind = $kind;

            fn from_text(text: &str) -> Option<Self> {
                text.parse().ok()
            }

            fn to_text(&self) -> String {
                self.to_string()
            }
        }
    )+};
}

pub(crate) use {choices, parameters};

parsed! {
    String: Kind::Text;
    u16: Kind::Number { maximum: u16::MAX as u64 };
    u32: Kind::Number { maximum: u32::MAX as u64 };
    u64: Kind::Number { maximum: u64::MAX };
    usize: Kind::Number { maximum: u64::MAX };
}

choices!(Consistency { "linearizable" => Linearizable, "lease" => Lease, "stale" => Stale });
choices!(MemberRole { "auto" => Auto, "voter" => Voter, "observer" => Observer });
choices!(ZoneRule { "preferred" => Preferred, "hard" => Hard });

fn parse<T: Parameter>(name: &str, text: &str) -> Result<T, ApiError> {
    T::from_text(text).ok_or_else(|| match T::KIND {
        Kind::Choice(names) => bad_parameter(format!("`{name}` is none of: {}", names.join(", "))),
        Kind::Number { .. } => bad_parameter(format!("`{name}` is not a number in range")),
        Kind::Text | Kind::Flag => bad_parameter(format!("`{name}` is not valid")),
    })
}

impl<T: Parameter> Field for T {
    fn from_query(name: &str, query: &mut Query) -> Result<Self, ApiError> {
        match query.take(name) {
            Some(text) => parse(name, &text),
            None => Err(bad_parameter(format!("`{name}` is missing"))),
        }
    }

    fn write(&self, name: &'static str, written: &mut Written) {
        written.parameters.push((name, self.to_text()));
    }

    fn explain(name: &'static str, text: &'static str, described: &mut Description) {
        described.add(name, text, T::KIND, true);
    }
}

impl<T: Parameter> Field for Option<T> {
    fn from_query(name: &str, query: &mut Query) -> Result<Self, ApiError> {
        query.take(name).map(|text| parse(name, &text)).transpose()
    }

    fn write(&self, name: &'static str, written: &mut Written) {
        if let Some(value) = self {
            value.write(name, written);
        }
    }

    fn explain(name: &'static str, text: &'static str, described: &mut Description) {
        described.add(name, text, T::KIND, false);
    }
}

impl<T: Parameter> Field for Vec<T> {
    fn from_query(name: &str, query: &mut Query) -> Result<Self, ApiError> {
        let list = query.take(name).unwrap_or_default();
        let words = list.split(',').filter(|word| !word.is_empty());
        words.map(|word| parse(name, word)).collect()
    }

    fn write(&self, name: &'static str, written: &mut Written) {
        if !self.is_empty() {
            let words: Vec<_> = self.iter().map(T::to_text).collect();
            written.parameters.push((name, words.join(",")));
        }
    }

    fn explain(name: &'static str, text: &'static str, described: &mut Description) {
        described.add(name, text, Kind::Text, false);
    }
}

impl Field for bool {
    fn from_query(name: &str, query: &mut Query) -> Result<Self, ApiError> {
        let flag = query.take(name).map_or(Ok(false), |text| text.parse());
        flag.map_err(|_| bad_parameter(format!("`{name}` is none of: true, false")))
    }

    fn write(&self, name: &'static str, written: &mut Written) {
        if *self {
            written.parameters.push((name, "true".to_owned()));
        }
    }

    fn explain(name: &'static str, text: &'static str, described: &mut Description) {
        described.add(name, text, Kind::Flag, false);
    }
}

impl Field for Bytes {
    const HAS_BODY: bool = true;

    fn from_query(_: &str, _: &mut Query) -> Result<Self, ApiError> {
        Ok(Self::new())
    }

    fn set_body(&mut self, body: &Bytes) {
        self.clone_from(body);
    }

    fn write(&self, _: &'static str, written: &mut Written) {
        written.body = self.clone();
    }

    fn explain(_: &'static str, _: &'static str, described: &mut Description) {
        described.body = Some(Raw::describe);
    }
}

/// Body that most requests of an operation omit. The OpenAPI document does not describe it, because a client that is
/// generated for Go fails without a described body, even an optional one.
#[derive(Clone, Debug, Default)]
pub struct OptionalBody(pub Bytes);

impl Field for OptionalBody {
    const HAS_BODY: bool = true;

    fn from_query(_: &str, _: &mut Query) -> Result<Self, ApiError> {
        Ok(Self::default())
    }

    fn set_body(&mut self, body: &Bytes) {
        self.0.set_body(body);
    }

    fn write(&self, name: &'static str, written: &mut Written) {
        self.0.write(name, written);
    }

    fn explain(_: &'static str, _: &'static str, _: &mut Description) {}
}

/// Body of a request: the JSON text of a `T`. The handler decides when, and on which thread, to parse it.
#[derive(Clone)]
pub struct Json<T> {
    text: Bytes,
    content: PhantomData<fn() -> T>,
}

impl<T> Json<T> {
    /// Encodes `value`.
    #[must_use]
    pub fn new(value: &T) -> Self
    where
        T: Serialize,
    {
        // Bodies are structs of text and numbers, which always encode. The server would refuse an empty body.
        Self::text(serde_json::to_vec(value).unwrap_or_default())
    }

    /// Takes `text` as it is, so that no number in it is rounded.
    #[must_use]
    pub fn text(text: impl Into<Bytes>) -> Self {
        Self {
            text: text.into(),
            content: PhantomData,
        }
    }

    /// Text without a byte-order mark, which a parser may ignore (RFC 8259, section 8.1).
    pub(crate) fn bytes(&self) -> Bytes {
        let text = self.text.strip_prefix("\u{feff}".as_bytes());
        self.text.slice_ref(text.unwrap_or(&self.text))
    }

    /// Parses the body. `example` is a valid one, for the remedy.
    pub(crate) fn parse(&self, example: &str) -> Result<T, ApiError>
    where
        T: DeserializeOwned,
    {
        self.parse_as(example)
    }

    /// Like [`Self::parse`], into a type that reads the same JSON as `T`.
    pub(crate) fn parse_as<U: DeserializeOwned>(&self, example: &str) -> Result<U, ApiError> {
        serde_json::from_slice(&self.bytes()).map_err(|error| {
            ApiError::new(
                codes::BAD_JSON,
                format!("the request body is not valid for this path: {error}"),
                format!("send JSON such as {example}"),
            )
        })
    }
}

impl<T> Default for Json<T> {
    fn default() -> Self {
        Self::text(Bytes::new())
    }
}

impl<T> fmt::Debug for Json<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

impl<T: DeserializeOwned> Field for Json<T> {
    const HAS_BODY: bool = true;

    fn from_query(_: &str, _: &mut Query) -> Result<Self, ApiError> {
        Ok(Self::default())
    }

    fn set_body(&mut self, body: &Bytes) {
        self.text.set_body(body);
    }

    fn write(&self, name: &'static str, written: &mut Written) {
        self.text.write(name, written);
    }

    fn explain(_: &'static str, _: &'static str, described: &mut Description) {
        described.body = Some(T::describe);
    }
}
