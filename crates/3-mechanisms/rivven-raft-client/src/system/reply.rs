//! Replies to application commands, as returned through the log.

use bytes::{BufMut, Bytes, BytesMut};
use rivven_kv::Refusal;
use rivven_types::internal::encoding;

use crate::command::decode_exact;

const RESPONSE: u8 = 0;
const REFUSED: u8 = 1;
const NO_SESSION: u8 = 2;
const NOT_KEPT: u8 = 3;
const PASSED: u8 = 4;

/// Outcome of a log entry with an application command. Entries of one session with the same sequence number
/// are repetitions of one proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The command was applied, by this entry or an earlier repetition.
    Response(Bytes),
    /// The command was refused and is not applied by any repetition.
    Refused(Refusal),
    /// The session has ended, so this entry did not apply the command. An earlier repetition may have.
    NoSession,
    /// An earlier repetition applied the command, and its response is no longer kept.
    NotKept,
    /// The sequence number is older than the session's window, so this entry did not apply the command. An
    /// earlier repetition may have.
    Passed,
}

impl Reply {
    /// Encodes a tag byte, followed by the response or the refusal.
    ///
    /// # Errors
    /// postcard cannot encode the refusal.
    pub fn encode(&self) -> Result<Bytes, encoding::Error> {
        Ok(match self {
            Self::Response(response) => tagged(RESPONSE, response),
            Self::Refused(refusal) => tagged(REFUSED, &encoding::to_vec(refusal)?),
            Self::NoSession => Bytes::from_static(&[NO_SESSION]),
            Self::NotKept => Bytes::from_static(&[NOT_KEPT]),
            Self::Passed => Bytes::from_static(&[PASSED]),
        })
    }

    /// Decodes a reply. Returns `None` for an unknown format.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let tag = *bytes.first()?;
        let rest = bytes.slice(1..);
        match tag {
            RESPONSE => Some(Self::Response(rest)),
            REFUSED => Some(Self::Refused(encoding::from_bytes(&rest).ok()?)),
            NO_SESSION if rest.is_empty() => Some(Self::NoSession),
            NOT_KEPT if rest.is_empty() => Some(Self::NotKept),
            PASSED if rest.is_empty() => Some(Self::Passed),
            _ => None,
        }
    }

    /// Encodes a response directly after its tag byte, which saves a copy.
    ///
    /// # Errors
    /// postcard cannot encode the type.
    pub fn encode_response<T: serde::Serialize>(response: &T) -> Result<Bytes, encoding::Error> {
        encoding::append(response, vec![RESPONSE]).map(Bytes::from)
    }

    /// Decodes the content of a [`Self::Response`].
    ///
    /// # Errors
    /// The bytes are not exactly one value of this type.
    pub(crate) fn decode_response<T: serde::de::DeserializeOwned>(response: &[u8]) -> Result<T, String> {
        decode_exact(response)
    }
}

fn tagged(tag: u8, rest: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(rest.len() + 1);
    bytes.put_u8(tag);
    bytes.put_slice(rest);
    bytes.freeze()
}
