//! [`Kind`]: tells the kind of a CBOR item before it is read.

use cbor4ii::core::{dec, major};

use super::{NULL, SOME, VARIANT};

/// Kind of an item, as its first byte tells it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Bool,
    Unsigned,
    Negative,
    LongUnsigned,
    LongNegative,
    F32,
    F64,
    Text,
    Bytes,
    List,
    Map,
    Null,
    Some,
    Variant,
    /// The input has ended, or has an item that no writer makes.
    Invalid,
}

impl Kind {
    pub(super) fn of(item: &[u8]) -> Self {
        match item.first().map(|first| (dec::if_major(*first), *first)) {
            Some((major::UNSIGNED, _)) => Self::Unsigned,
            Some((major::NEGATIVE, _)) => Self::Negative,
            Some((major::BYTES, _)) => Self::Bytes,
            Some((major::STRING, _)) => Self::Text,
            Some((major::ARRAY, _)) => Self::List,
            Some((major::MAP, _)) => Self::Map,
            Some((_, 0xc2)) => Self::LongUnsigned,
            Some((_, 0xc3)) => Self::LongNegative,
            Some((_, 0xf4 | 0xf5)) => Self::Bool,
            Some((_, 0xfa)) => Self::F32,
            Some((_, 0xfb)) => Self::F64,
            Some((_, NULL)) => Self::Null,
            Some((_, SOME)) => Self::Some,
            Some((_, VARIANT)) => Self::Variant,
            _ => Self::Invalid,
        }
    }

    /// Name of the kind in errors.
    pub(super) const fn describe(self) -> &'static str {
        match self {
            Self::Bool => "a boolean",
            Self::Unsigned | Self::Negative | Self::LongUnsigned | Self::LongNegative => "an integer",
            Self::F32 => "f32",
            Self::F64 => "f64",
            Self::Text => "a text, or a variant without a value",
            Self::Bytes => "a byte string",
            Self::List => "a list or tuple",
            Self::Map => "a struct or map",
            Self::Null => "`None` or `()`",
            Self::Some => "`Some`",
            Self::Variant => "a variant with a value",
            Self::Invalid => "no value",
        }
    }
}
