//! [`JsonCodec`]: converts the messages of a state from and to JSON.

use serde::{Serialize, de::DeserializeOwned};

use super::{
    failure::{Failure, run},
    round_trip::{self, EncodedCommand},
};
use crate::state::{Messages, decode};

/// JSON conversions for the messages of one state. The functions block. The parser refuses more than 128 levels of
/// nesting.
#[derive(Clone, Copy)]
pub(crate) struct JsonCodec {
    pub(crate) command: fn(&[u8]) -> Result<EncodedCommand, Failure>,
    pub(crate) answer: fn(&[u8]) -> Result<String, Failure>,
    pub(crate) query: fn(&[u8]) -> Result<Vec<u8>, Failure>,
    pub(crate) reply: fn(&[u8]) -> Result<String, Failure>,
}

impl JsonCodec {
    pub(super) const fn of<M: Messages>() -> Option<Self> {
        // Evaluated in a `const` block, so that the conversions are compiled only for a state that serves JSON.
        const {
            match M::SERVES_JSON {
                true => Some(Self {
                    command: command::<M>,
                    answer: to_json::<M::Answer>,
                    query: query::<M>,
                    reply: to_json::<M::Reply>,
                }),
                false => None,
            }
        }
    }
}

fn command<M: Messages>(json: &[u8]) -> Result<EncodedCommand, Failure> {
    run("Command::deserialize", || {
        EncodedCommand::of::<M>(&serde_json::from_slice(json)?)
    })
}

fn query<M: Messages>(json: &[u8]) -> Result<Vec<u8>, Failure> {
    run("Query::deserialize", || {
        round_trip::encode_query::<M>(&serde_json::from_slice(json)?)
    })
}

fn to_json<T: Serialize + DeserializeOwned>(encoded: &[u8]) -> Result<String, Failure> {
    run("serialize", || Ok(serde_json::to_string(&decode::<T>(encoded)?)?))
}
