//! [`Receipt`]: the result of a command or a query, together with a command index.

use serde::de::DeserializeOwned;

use crate::{error::StateError, state::decode};

/// Result of a command or a query, with its place among the commands of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt<A> {
    /// Position of the command among all commands of the state. Indexes only rise, even across restores, and may have
    /// gaps. For a query, this is the index of the last command that the reply reflects.
    pub index: u64,
    /// Answer of `apply`, or reply of `query`.
    pub answer: A,
}

impl<A: DeserializeOwned> Receipt<A> {
    /// Decodes a reply of the state `name`.
    pub(super) fn of_reply(name: &str, index: u64, reply: &[u8]) -> Result<Self, StateError> {
        let answer = decode(reply).map_err(|error| StateError::of_codec(name, "the reply", error))?;
        Ok(Self { index, answer })
    }
}
