//! The JSON of stored values, which keeps the fields that this release of the program does not know.

mod align;
mod finite;
mod merge;
#[cfg(test)]
mod tests;
mod tree;

use std::{any::type_name, fmt};

use bytes::Bytes;
use rivven_types::{Explanation, codes};
use serde::{Serialize, de::DeserializeOwned};

/// Maximum number of characters that an error repeats of serde's message, which may quote a whole value.
const MAX_CAUSE_CHARS: usize = 300;

/// Type that a key can hold: any type with `Serialize` and `Deserialize` that owns its data, and also `str` and slices.
#[diagnostic::on_unimplemented(
    note = "derive `Serialize` and `Deserialize`, use `String` in place of `&str`, and write `put(\"text\")` without `&`"
)]
pub trait Storable: Serialize {
    /// Type that reads the stored value.
    type Owned: DeserializeOwned;
}

impl<T: Serialize + DeserializeOwned> Storable for T {
    type Owned = T;
}

impl Storable for str {
    type Owned = String;
}

impl<T: Serialize + DeserializeOwned> Storable for [T] {
    type Owned = Vec<T>;
}

/// Encodes the value of `key`.
///
/// # Errors
/// `value-not-encodable` if the type could not read the value again.
pub fn encode<T: Storable + ?Sized>(key: &str, value: &T) -> Result<Bytes, Explanation> {
    let json = write(key, value)?;
    check_finite(key, value)?;
    check_readable::<T>(key, &json)?;
    Ok(json)
}

/// Decodes the value of `key`.
///
/// # Errors
/// `value-not-decodable`.
pub fn decode<T: DeserializeOwned>(key: &str, json: &[u8]) -> Result<T, Explanation> {
    serde_json::from_slice(json).map_err(|error| not_decodable(key, type_name::<T>(), &error))
}

/// Stored JSON of a value, which keeps its unknown fields when the value changes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Document {
    stored: Bytes,
    /// The value as its type writes it. Shares the memory of `stored` if they are equal.
    known: Bytes,
}

impl Document {
    /// Document of a value that is not stored yet.
    ///
    /// # Errors
    /// `value-not-encodable`.
    pub fn new<T: Serialize>(key: &str, value: &T) -> Result<Self, Explanation> {
        let known = write(key, value)?;
        Ok(Self::of(known.clone(), known))
    }

    /// Decodes the value of `key`.
    ///
    /// # Errors
    /// `value-not-decodable`, or `value-not-encodable` if the type cannot write what it has read.
    pub fn decode<T: Serialize + DeserializeOwned>(key: &str, json: Bytes) -> Result<(T, Self), Explanation> {
        let value = decode(key, &json)?;
        let known = write(key, &value)?;
        Ok((value, Self::of(json, known)))
    }

    /// Replaces the value, and keeps the unknown fields. Returns whether the value has changed.
    ///
    /// # Errors
    /// `value-not-encodable`. The document is unchanged.
    pub fn set<T: Serialize + DeserializeOwned>(
        &mut self,
        key: &str,
        value: &T,
    ) -> Result<bool, Explanation> {
        let new = write(key, value)?;
        // Precedes the comparison, because `Some(f64::NAN)` is written like `None`.
        check_finite(key, value)?;
        if new == self.known {
            return Ok(false);
        }
        check_readable::<T>(key, &new)?;
        let stored = match self.stored == self.known {
            true => new.clone(),
            false => merge::merge(&self.stored, &self.known, &new, rewrite::<T>)
                .map_err(|cause| not_encodable(key, type_name::<T>(), &cause))?,
        };
        *self = Self::of(stored, new);
        Ok(true)
    }

    /// The JSON to store.
    #[must_use]
    pub const fn json(&self) -> &Bytes {
        &self.stored
    }

    fn of(stored: Bytes, known: Bytes) -> Self {
        let known = if known == stored { stored.clone() } else { known };
        Self { stored, known }
    }
}

fn write<T: Serialize + ?Sized>(key: &str, value: &T) -> Result<Bytes, Explanation> {
    match serde_json::to_vec(value) {
        // The store may keep these very bytes, so they get no spare capacity.
        Ok(json) => Ok(json.into_boxed_slice().into()),
        Err(error) => Err(not_encodable(key, type_name::<T>(), &error)),
    }
}

/// Reads `json` as a `T`, and writes it again.
fn rewrite<T: Serialize + DeserializeOwned>(json: &[u8]) -> Option<Vec<u8>> {
    serde_json::to_vec(&serde_json::from_slice::<T>(json).ok()?).ok()
}

fn check_finite<T: Serialize + ?Sized>(key: &str, value: &T) -> Result<(), Explanation> {
    let checked = value.serialize(finite::Finite);
    checked.map_err(|error| not_encodable(key, type_name::<T>(), &error))
}

/// Checks that `json`, which a `T` has written, can be read again.
fn check_readable<T: Storable + ?Sized>(key: &str, json: &[u8]) -> Result<(), Explanation> {
    serde_json::from_slice::<T::Owned>(json)
        .map(drop)
        .map_err(|error| {
            let cause = format_args!("its JSON cannot be read again: {error}");
            not_encodable(key, type_name::<T>(), &cause)
        })
}

fn not_decodable(key: &str, type_name: &str, cause: &dyn fmt::Display) -> Explanation {
    let cause = shortened(cause);
    let cause = format_args!("the value of key {key:?} is not the JSON of `{type_name}`: {cause}");
    Explanation::new(codes::VALUE_NOT_DECODABLE, cause)
}

fn not_encodable(key: &str, type_name: &str, cause: &dyn fmt::Display) -> Explanation {
    let cause = shortened(cause);
    let cause = format_args!("this `{type_name}` cannot be stored in key {key:?}: {cause}");
    Explanation::new(codes::VALUE_NOT_ENCODABLE, cause)
}

/// Keeps the start and the end of a long message, since the end says what was expected.
fn shortened(cause: &dyn fmt::Display) -> String {
    let mut text = cause.to_string().replace(char::is_control, " ");
    let offsets = || text.char_indices().map(|(offset, _)| offset);
    let start = offsets().nth(MAX_CAUSE_CHARS / 2);
    let end = offsets().nth_back(MAX_CAUSE_CHARS / 2);
    if let Some((start, end)) = start.zip(end)
        && start < end
    {
        text.replace_range(start..end, "…");
    }
    text
}
