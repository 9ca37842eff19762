//! [`Envelope`]: precedes the request of a typed call to the owner of a key.

use bytes::Bytes;
use rivven_transport::{Rejection, decode};
use rivven_types::{Explanation, codes, internal::encoding};
use serde::{Deserialize, Serialize};

use crate::owner::ShardId;

/// Longest key of a call to an owner, in bytes.
const MAX_OWNER_KEY_BYTES: usize = 16 << 10;

/// Address of a call to an owner. It travels apart from the request, so one type of request can serve several sets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope<'a> {
    /// Name of the set of shards.
    pub set: &'a str,
    /// Key, which decides the shard.
    pub key: &'a str,
    /// Shards whose handlers wait for the call. See [`crate::owner`].
    pub from: Vec<ShardId>,
    /// Encoded request.
    #[serde(serialize_with = "as_bytes")]
    pub request: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Reads the envelope that `body` consists of.
    ///
    /// # Errors
    /// `malformed-request`.
    pub fn open(body: &'a [u8]) -> Result<Self, Rejection> {
        decode::prefix(body).map_err(|error| Rejection::new(codes::MALFORMED_REQUEST, error.to_string()))
    }

    pub(super) fn encode(&self) -> Result<Bytes, Explanation> {
        if self.key.len() > MAX_OWNER_KEY_BYTES {
            let cause = format!(
                "the key has {} bytes, and the limit is {MAX_OWNER_KEY_BYTES}",
                self.key.len()
            );
            return Err(Explanation::new(codes::REQUEST_TOO_LARGE, cause).with_remedy("use a shorter key"));
        }
        let buffer =
            Vec::with_capacity(self.set.len() + self.key.len() + self.request.len() + size_of::<Self>());
        let body = encoding::append(self, buffer)
            .map_err(|error| Explanation::new(codes::MALFORMED_REQUEST, error))?;
        Ok(body.into())
    }
}

/// Writes a slice at once. serde would write it byte by byte.
fn as_bytes<S: serde::Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use rivven_partition::TopicId;

    use super::*;

    /// See `docs/formats/wire.md`.
    #[test]
    fn golden_vector() {
        let envelope = Envelope {
            set: "carts",
            key: "ann",
            from: vec![(TopicId(7), 3)],
            request: b"\x80",
        };
        let body = envelope.encode().unwrap();
        assert_eq!(body, &b"\x05carts\x03ann\x01\x07\x03\x01\x80"[..]);
        assert_eq!(Envelope::open(&body), Ok(envelope));
    }
}
