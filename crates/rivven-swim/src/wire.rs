//! Payload format of datagrams and streams: a version byte, then items with kind, length and body.
//!
//! Items of unknown kind and items that cannot be parsed are skipped by their length, and bytes after the known fields
//! of an item are ignored. Newer releases can therefore add kinds and append fields. Bodies are encoded with postcard.
//! The sender is not part of the payload, because the envelope proves it. `docs/formats/gossip.md` describes the
//! format.

mod items;
#[cfg(test)]
mod tests;

use alloc::{vec, vec::Vec};

use rivven_types::internal::encoding;
use serde::{Deserialize, Serialize};

pub(crate) use self::items::{
    Ack, Broadcast, Compare, MemberUpdate, MetaGet, MetaPart, Nack, Page, Ping, PingReq, Relayed, Sync,
    UpdateMeta, WireAddr,
};

/// Version of the payload format.
const VERSION: u8 = 0;

/// Upper limit for received datagrams in bytes, including the envelope.
pub const MAX_DATAGRAM_LEN: usize = 1_400;

/// Upper limit for sent datagrams in bytes, including the envelope. Every path that supports QUIC carries this length
/// (RFC 9000, section 14); a tunnel may silently drop all longer datagrams.
pub const SENT_DATAGRAM_LEN: usize = 1_200;

/// Smallest datagram limit that a driver may set. A view comparison and a page fit into it. With the longest seal, such
/// a datagram is shorter than the 1,280 bytes that every IPv6 link supports.
pub const MIN_DATAGRAM_LEN: usize = 1_100;

/// Upper limit for payloads over a stream, in bytes. A view of 10,000 members takes two.
pub const MAX_STREAM_LEN: usize = 256 * 1024;

/// Length to which requests for a page are padded. The response is at most three times as long, and not longer than
/// [`SENT_DATAGRAM_LEN`] with the longest seal, for every release.
pub(crate) const PADDED_REQUEST_LEN: usize = 374;

/// Maximum ratio of response to request length for unknown senders, against amplification attacks.
pub(crate) const AMPLIFICATION_LIMIT: usize = 3;

/// Length of kind and length field before each body.
const ITEM_HEADER_LEN: usize = 3;

mod kind {
    pub(super) const PADDING: u8 = 0;
    pub(super) const PING: u8 = 1;
    pub(super) const ACK: u8 = 2;
    pub(super) const PING_REQ: u8 = 3;
    pub(super) const RELAYED: u8 = 4;
    pub(super) const NACK: u8 = 5;
    pub(super) const SYNC: u8 = 6;
    pub(super) const PAGE: u8 = 7;
    pub(super) const COMPARE: u8 = 8;
    pub(super) const META_GET: u8 = 9;
    pub(super) const META_PART: u8 = 10;
    pub(super) const UPDATE: u8 = 16;
    pub(super) const BROADCAST: u8 = 17;
}

/// Decoding error. The whole payload is dropped, including items before the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    TooLong,
    Version(u8),
    Malformed,
}

/// Upper limit for an encoded [`Page`] item, to reserve space for it after the updates.
pub(crate) const MAX_PAGE_LEN: isize = 48;

/// Item of a payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item<'a> {
    Ping(Ping),
    Ack(Ack),
    PingReq(PingReq),
    Relayed(Relayed),
    Nack(Nack),
    Sync(Sync),
    Page(Page),
    Compare(Compare<'a>),
    MetaGet(MetaGet),
    MetaPart(MetaPart<'a>),
    Update(MemberUpdate<'a>),
    Broadcast(Broadcast<'a>),
}

impl<'a> Item<'a> {
    fn decode(kind: u8, body: &'a [u8]) -> Option<Self> {
        fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Option<T> {
            Some(encoding::take_from_bytes(body).ok()?.0)
        }
        match kind {
            kind::PING => parse(body).map(Self::Ping),
            kind::ACK => parse(body).map(Self::Ack),
            kind::PING_REQ => parse(body).map(Self::PingReq),
            kind::RELAYED => parse(body).map(Self::Relayed),
            kind::NACK => parse(body).map(Self::Nack),
            kind::SYNC => parse(body).map(Self::Sync),
            kind::PAGE => parse(body).map(Self::Page),
            kind::COMPARE => parse(body).filter(Compare::is_valid).map(Self::Compare),
            kind::META_GET => parse(body).map(Self::MetaGet),
            kind::META_PART => parse(body).filter(MetaPart::is_valid).map(Self::MetaPart),
            kind::UPDATE => parse(body).filter(MemberUpdate::is_valid).map(Self::Update),
            kind::BROADCAST => parse(body).filter(Broadcast::is_valid).map(Self::Broadcast),
            _ => None,
        }
    }

    /// Appends the body to `out` and returns the kind.
    fn encode(&self, out: &mut Vec<u8>) -> Option<u8> {
        fn body<T: Serialize>(kind: u8, value: &T, out: &mut Vec<u8>) -> Option<u8> {
            let filled = encoding::append(value, core::mem::take(out)).ok()?;
            *out = filled;
            Some(kind)
        }
        match self {
            Self::Ping(ping) => body(kind::PING, ping, out),
            Self::Ack(ack) => body(kind::ACK, ack, out),
            Self::PingReq(request) => body(kind::PING_REQ, request, out),
            Self::Relayed(relayed) => body(kind::RELAYED, relayed, out),
            Self::Nack(nack) => body(kind::NACK, nack, out),
            Self::Sync(sync) => body(kind::SYNC, sync, out),
            Self::Page(page) => body(kind::PAGE, page, out),
            Self::Compare(compare) => body(kind::COMPARE, compare, out),
            Self::MetaGet(get) => body(kind::META_GET, get, out),
            Self::MetaPart(part) => body(kind::META_PART, part, out),
            Self::Update(update) => body(kind::UPDATE, update, out),
            Self::Broadcast(broadcast) => body(kind::BROADCAST, broadcast, out),
        }
    }
}

/// Decodes a complete payload of at most `limit` bytes.
pub(crate) fn decode(payload: &[u8], limit: usize) -> Result<Vec<Item<'_>>, DecodeError> {
    if payload.len() > limit {
        return Err(DecodeError::TooLong);
    }
    let (version, mut rest) = payload.split_first().ok_or(DecodeError::Malformed)?;
    if *version != VERSION {
        return Err(DecodeError::Version(*version));
    }
    let mut items = Vec::new();
    while let Some((kind, after)) = rest.split_first() {
        let (len, after) = after.split_first_chunk().ok_or(DecodeError::Malformed)?;
        let len = usize::from(u16::from_le_bytes(*len));
        let (body, after) = after.split_at_checked(len).ok_or(DecodeError::Malformed)?;
        items.extend(Item::decode(*kind, body));
        rest = after;
    }
    Ok(items)
}

/// Payload under construction with a maximum length.
#[derive(Clone, Debug)]
pub(crate) struct Payload {
    bytes: Vec<u8>,
    budget: usize,
}

impl Payload {
    pub(crate) fn new(budget: usize) -> Self {
        Self {
            bytes: vec![VERSION],
            budget,
        }
    }

    /// Appends `item` if it fits. Returns whether it did.
    pub(crate) fn push(&mut self, item: &Item<'_>) -> bool {
        let begin = self.bytes.len();
        self.bytes.extend([0; ITEM_HEADER_LEN]);
        let body = begin + ITEM_HEADER_LEN;
        let kind = item.encode(&mut self.bytes);
        let fits = self.bytes.len() <= self.budget;
        let len = u16::try_from(self.bytes.len().saturating_sub(body)).ok();
        if let Some((kind, len)) = kind.zip(len).filter(|_| fits)
            && let Some(header) = self.bytes.get_mut(begin..body)
        {
            let [low, high] = len.to_le_bytes();
            header.copy_from_slice(&[kind, low, high]);
            return true;
        }
        self.bytes.truncate(begin);
        false
    }

    /// Pads the payload to `len`, which permits a longer response (see [`AMPLIFICATION_LIMIT`]).
    pub(crate) fn pad_to(&mut self, len: usize) {
        let missing = len.min(self.budget).saturating_sub(self.bytes.len());
        let body = missing.saturating_sub(ITEM_HEADER_LEN);
        if let Ok(len) = u16::try_from(body)
            && body > 0
        {
            let [low, high] = len.to_le_bytes();
            self.bytes.extend([kind::PADDING, low, high]);
            self.bytes.resize(self.bytes.len() + body, 0);
        }
    }

    /// Reserves `len` bytes, or releases them if `len` is negative.
    pub(crate) const fn reserve(&mut self, len: isize) {
        self.budget = self.budget.saturating_add_signed(-len);
    }

    /// Number of free bytes.
    pub(crate) fn free_len(&self) -> usize {
        self.budget.saturating_sub(self.bytes.len())
    }

    /// Returns whether not even the smallest update fits.
    pub(crate) fn is_full(&self) -> bool {
        const SMALLEST_UPDATE_LEN: usize = 28;
        self.free_len() < SMALLEST_UPDATE_LEN
    }

    /// Returns whether the payload has no items.
    pub(crate) const fn is_empty(&self) -> bool {
        self.bytes.len() <= 1
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}
