//! The headers of a call to an entity, and the key of its state. See `docs/formats/entities.md`.

use bytes::Bytes;
use rivven_kv::MAX_KEY_BYTES;
use rivven_transport::{
    admission::{Cost, Declaration},
    identity::Roles,
    methods,
};
use rivven_types::{Explanation, codes, internal::encoding};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::calls::CallSpec;

/// Call that deletes an entity. Its request and its answer are empty.
pub const DELETE: CallSpec = CallSpec::new("entities.delete");

/// Prefix of the keys that hold the states.
const STATES: &str = "rivven/entities/";

/// More bytes than any header has.
const HEADER_BYTES: usize = 32;

methods! {
    /// Asks a node for the revision that it has applied, as the mark of a call.
    pub AskMark = 0x0261, "cluster.entity-mark", Client, 0 => 16, () => u64, Roles::ANY, {
        const IS_IDEMPOTENT: bool = true;
        const HAS_FALLBACK: bool = true;
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
    };
}

/// Id that all attempts of one call share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CallId(pub [u8; 16]);

/// Header of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Id of the call.
    pub id: CallId,
    /// Revision that the cluster had reached before any attempt could be applied.
    pub mark: u64,
    /// Whether another attempt may have been applied, or may still arrive.
    pub is_repeat: bool,
    /// Whether the handler of an entity waits for this call.
    pub is_nested: bool,
}

/// Header of a reply. Each `mark` is for later calls. Variants are appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The handler's answer follows.
    Answer {
        /// Recent revision.
        mark: u64,
    },
    /// The mark of the request is too old, and this attempt has done nothing.
    Outdated {
        /// Recent revision.
        mark: u64,
    },
}

/// Puts `header` in front of `body`.
#[must_use]
pub fn join(header: &impl Serialize, body: &[u8]) -> Vec<u8> {
    let message = Vec::with_capacity(HEADER_BYTES + body.len());
    // The headers consist of numbers, which are always encoded.
    let mut message = encoding::append(header, message).unwrap_or_default();
    message.extend_from_slice(body);
    message
}

/// Takes a message apart into its header and its body.
///
/// # Errors
/// It does not begin with a header.
pub fn split<H: DeserializeOwned>(message: &Bytes) -> Result<(H, Bytes), encoding::Error> {
    let (header, body) = encoding::take_from_bytes(message)?;
    Ok((header, message.slice_ref(body)))
}

/// Key that holds the state of the entity `id` of the type `name`.
#[must_use]
pub fn state_key(name: &str, id: &str) -> String {
    [STATES, name, "/", id].concat()
}

/// Checks that an entity can have `id`.
///
/// # Errors
/// The id is empty, or makes its key too long.
pub fn check_id(name: &str, id: &str) -> Result<(), Explanation> {
    if id.is_empty() {
        let cause = format_args!("the id of an entity of {name} is empty");
        return Err(Explanation::new(codes::EMPTY_KEY, cause).with_remedy("give it one"));
    }
    let limit = MAX_KEY_BYTES.saturating_sub(STATES.len() + name.len() + 1);
    if id.len() > limit {
        let length = id.len();
        let cause =
            format_args!("the id of an entity of {name} has {length} bytes, the fixed limit is {limit}");
        return Err(Explanation::new(codes::KEY_TOO_LONG, cause).with_remedy("shorten it"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// See `docs/formats/entities.md`.
    #[test]
    fn golden_vector() {
        let head = Head {
            id: CallId([7; 16]),
            mark: 300,
            is_repeat: true,
            is_nested: false,
        };
        let request = Bytes::from(join(&head, b"body"));
        assert_eq!(request, [&[7; 16][..], b"\xac\x02\x01\x00body"].concat());
        assert_eq!(split(&request), Ok((head, Bytes::from_static(b"body"))));
        assert_eq!(join(&Reply::Answer { mark: 5 }, b"body"), b"\x00\x05body");
        assert_eq!(join(&Reply::Outdated { mark: 5 }, b""), b"\x01\x05");
        assert_eq!(state_key("rooms", "a/b"), "rivven/entities/rooms/a/b");
    }
}
