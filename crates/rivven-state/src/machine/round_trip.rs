//! Checks that values decode to what was encoded.
//!
//! When serde encodes an enum, it counts the variants with `#[serde(skip)]`. When it decodes, it does not count them.
//! Each variant after a skipped one then silently decodes as the next variant. Encoding the decoded value again reveals
//! this shift.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::byte_sum::ByteSum;
use crate::{
    pin::parts,
    state::{BoxError, Messages, Origin, State, decode, decode_command, encode},
};

const CHANGED: &str =
    "it decodes to another value; if an enum has a variant with `#[serde(skip)]`, make that its last";

/// Encoded command that was checked to decode to the original value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodedCommand {
    /// Lowest version of the program that can decode the command.
    pub(crate) version: u32,
    pub(crate) bytes: Bytes,
}

impl EncodedCommand {
    pub(crate) fn of<M: Messages>(command: &M::Command) -> Result<Self, BoxError> {
        let version = M::version_of(command);
        let bytes = encode_command::<M>(version, command)?.into();
        Ok(Self { version, bytes })
    }
}

/// Encodes a command for the given `version` of the state, and checks that the bytes decode to the same command. A
/// command that cannot be decoded is refused here, because on a node it would make its whole batch fail.
pub(super) fn encode_command<M: Messages>(version: u32, command: &M::Command) -> Result<Vec<u8>, BoxError> {
    let bytes = encode(command)?;
    let decoded = decode_command::<M>(version, &bytes, Origin::Caller)?;
    check_decoded(&decoded, &bytes)?;
    Ok(bytes)
}

/// Encodes a query, and checks that a replica will not decode it as a different query. An undecodable query passes this
/// check, and fails on the replica.
pub(crate) fn encode_query<M: Messages>(query: &M::Query) -> Result<Vec<u8>, BoxError> {
    let bytes = encode(query)?;
    check_unchanged::<M::Query>(&bytes)?;
    Ok(bytes)
}

/// Checks that encoding `decoded` again gives the same content as `bytes`, from which it was decoded.
fn check_decoded(decoded: &impl Serialize, bytes: &[u8]) -> Result<(), BoxError> {
    match ByteSum::of_encoded(decoded) == Ok(ByteSum::of(bytes)) {
        true => Ok(()),
        false => Err(CHANGED.into()),
    }
}

/// Fails if `bytes` decode to a different value than was encoded. Succeeds if the bytes cannot be decoded as a `T` at
/// all.
fn check_unchanged<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<(), BoxError> {
    Origin::Caller
        .decode::<T>(bytes)
        .map_or(Ok(()), |decoded| check_decoded(&decoded, bytes))
}

/// Checks that `bytes` decode to the `T` that they were encoded from.
pub(crate) fn check<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<(), BoxError> {
    check_decoded(&decode::<T>(bytes)?, bytes)
}

/// Encodes and decodes sample messages of `M`. Fails if a sample decodes to a different value, because nothing would
/// report that fault at run time.
///
/// A sample that cannot be decoded at all does not fail the check. Sending such a message causes a visible error, and
/// the other messages of its type remain usable.
pub(crate) fn check_messages<M: Messages>() -> Result<(), String> {
    check_samples::<M::Command>("Command", check_unchanged::<M::Command>)?;
    check_samples::<M::Answer>("Answer", check_unchanged::<M::Answer>)?;
    check_samples::<M::Query>("Query", check_unchanged::<M::Query>)?;
    check_samples::<M::Reply>("Reply", check_unchanged::<M::Reply>)
}

/// Checks that values of the state type `S` are unchanged after being encoded and decoded. Otherwise a replica would
/// lose or change data when it restarts, or when it copies the data of another replica.
pub(crate) fn check_state<S: State>(initial: &S) -> Result<(), String> {
    check_samples::<S>("State", |bytes| {
        let unreadable = |error| {
            format!(
                "it cannot be decoded: {error}; do without `flatten`, `untagged` and `skip_serializing_if`"
            )
        };
        check_decoded(&decode::<S>(bytes).map_err(unreadable)?, bytes)
    })?;
    let checked = catch_unwind(AssertUnwindSafe(|| check::<S>(&encode(initial)?)));
    let checked = checked.unwrap_or_else(|_| Err("its encoding has panicked".into()));
    checked.map_err(|error| format!("its initial value does not survive its encoding: {error}"))
}

/// Runs `check` on the encoding of a made-up value for each part of `T`, such as each variant.
fn check_samples<T: Serialize + DeserializeOwned>(
    name: &str,
    check: fn(&[u8]) -> Result<(), BoxError>,
) -> Result<(), String> {
    for part in parts::<T>(name) {
        // The program may reject a made-up value with an error or a panic. Both are ignored, since they say nothing
        // about real values.
        let checked = catch_unwind(AssertUnwindSafe(|| {
            Some(check(&encode(&part.value::<T>()?).ok()?))
        }));
        if let Ok(Some(Err(error))) = checked {
            return Err(format!("`{}` does not survive its encoding: {error}", part.name));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap};

    use serde::Deserialize;

    use super::*;

    #[derive(Serialize, Deserialize)]
    #[expect(dead_code, reason = "only the type counts")]
    enum Shifted {
        Guest,
        #[serde(skip)]
        Unset,
        User,
        Admin,
    }

    #[derive(Serialize, Deserialize)]
    #[expect(dead_code, reason = "only the type counts")]
    enum Sound {
        Leaf(HashMap<String, u8>),
        #[serde(alias = "Tree")]
        Branch(Vec<Self>),
        #[serde(skip)]
        Unset,
    }

    #[derive(Serialize, Deserialize)]
    enum Nested {
        None,
        Some {
            id: u64,
            roles: BTreeMap<u8, Vec<Option<Shifted>>>,
        },
    }

    fn strictly<T: Serialize + DeserializeOwned>() -> Result<(), String> {
        check_samples::<T>("T", check::<T>)
    }

    #[test]
    fn a_shifted_variant_is_found_at_any_depth() {
        let error = strictly::<(String, Nested)>().unwrap_err();
        assert!(
            error.starts_with("`T/1/1 Some/1 roles/value/item/some/1 User` does"),
            "{error}"
        );
        assert_eq!(strictly::<Sound>(), Ok(()));
    }

    #[test]
    fn the_order_of_a_hash_map_is_no_change() {
        let map = HashMap::<u32, String>::from_iter((0..300).map(|key| (key, key.to_string())));
        check::<HashMap<u32, String>>(&encode(&map).unwrap()).unwrap();
    }
}
