//! Messages in which nodes exchange key rings, over mutual TLS. Only nodes may call these methods.

use std::fmt;

use rivven_transport_rpc::{Class, Method};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use zeroize::Zeroizing;

use crate::datagram::{KeyRing, MAX_RING_TEXT, RingError, RingVersion};

/// Bytes of a message beside the ring: option tag and text length.
const MARGIN: usize = 16;

/// Longest encoded version in bytes: three varints of ten bytes, and an option tag.
const MAX_VERSION: usize = 32;

/// Text of a ring in a message; wiped from memory on drop.
pub(super) struct RingText(Zeroizing<String>);

impl RingText {
    pub(super) fn of(ring: &KeyRing) -> Self {
        Self(ring.to_text())
    }

    pub(super) fn ring(&self) -> Result<KeyRing, RingError> {
        KeyRing::from_text(&self.0)
    }
}

impl fmt::Debug for RingText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RingText(redacted)")
    }
}

impl Serialize for RingText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for RingText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Zeroizing::new(String::deserialize(deserializer)?);
        if text.len() > MAX_RING_TEXT {
            return Err(D::Error::custom("longer than a ring"));
        }
        Ok(Self(text))
    }
}

/// Requests the peer's ring, if it is newer than the caller's.
pub(super) struct FetchKeys;

impl Method for FetchKeys {
    const ID: u16 = 0x0301;
    const NAME: &'static str = "gossip.keys.fetch";
    const CLASS: Class = Class::Control;
    const MAX_REQUEST: usize = MAX_VERSION;
    const MAX_RESPONSE: usize = MAX_RING_TEXT + MARGIN;
    type Request = Option<RingVersion>;
    type Response = Option<RingText>;
}

/// Offers a ring to the peer, which answers with the version that it then holds durably.
pub(super) struct OfferKeys;

impl Method for OfferKeys {
    const ID: u16 = 0x0302;
    const NAME: &'static str = "gossip.keys.offer";
    const CLASS: Class = Class::Control;
    const MAX_REQUEST: usize = MAX_RING_TEXT + MARGIN;
    const MAX_RESPONSE: usize = MAX_VERSION;
    type Request = RingText;
    type Response = RingVersion;
}
