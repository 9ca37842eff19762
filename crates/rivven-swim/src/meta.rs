//! Metadata of members: short metadata is part of member updates; longer metadata is identified by a digest and
//! fetched.

use alloc::{boxed::Box, vec::Vec};

use rivven_types::internal::SplitMix64;
use serde::{Deserialize, Serialize};

/// Upper limit for the metadata of a member, in bytes.
pub const MAX_META_LEN: usize = 4_096;

/// Upper limit for metadata that is part of each update about its member; longer metadata is fetched.
pub(crate) const MAX_INLINE_META: usize = 64;

/// Length and hash of metadata, to detect changes.
///
/// The hash detects accidental differences only. Forging it gains nothing: a member that can seal datagrams can publish
/// any metadata anyway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MetaDigest {
    pub(crate) len: u16,
    pub(crate) hash: [u8; 8],
}

impl MetaDigest {
    /// Computes the digest. Part of the wire format.
    pub(crate) fn of(meta: &[u8]) -> Self {
        let mut hash = SplitMix64::mix(meta.len() as u64);
        for chunk in meta.chunks(8) {
            let mut word = [0; 8];
            for (to, from) in word.iter_mut().zip(chunk) {
                *to = *from;
            }
            hash = SplitMix64::mix(hash ^ u64::from_le_bytes(word));
        }
        Self {
            len: u16::try_from(meta.len()).unwrap_or(u16::MAX),
            hash: hash.to_le_bytes(),
        }
    }
}

/// Knowledge of a member's metadata.
#[derive(Clone, Debug, Default)]
pub(crate) enum Meta {
    /// Not known yet.
    #[default]
    Unknown,
    /// Known to be empty. A variant of its own, because it needs no memory.
    Empty,
    /// Known by its digest, and by content once it is fetched.
    Known(Box<KnownMeta>),
}

/// Metadata with a known digest.
#[derive(Clone, Debug)]
pub(crate) struct KnownMeta {
    pub(crate) digest: MetaDigest,
    /// Content; `None` until it is fetched.
    pub(crate) bytes: Option<Vec<u8>>,
}

impl Meta {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        if bytes.is_empty() {
            return Self::Empty;
        }
        Self::Known(Box::new(KnownMeta {
            digest: MetaDigest::of(bytes),
            bytes: Some(bytes.to_vec()),
        }))
    }

    /// Metadata known only by its digest.
    pub(crate) fn awaited(digest: MetaDigest) -> Self {
        Self::Known(Box::new(KnownMeta { digest, bytes: None }))
    }

    /// Content of the metadata, if known.
    pub(crate) fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Unknown => None,
            Self::Empty => Some(&[]),
            Self::Known(known) => known.bytes.as_deref(),
        }
    }

    /// Digest of metadata that must still be fetched.
    pub(crate) fn missing(&self) -> Option<MetaDigest> {
        match self {
            Self::Known(known) if known.bytes.is_none() => Some(known.digest),
            Self::Unknown | Self::Empty | Self::Known(_) => None,
        }
    }

    /// Digest of the metadata, if known.
    pub(crate) fn digest(&self) -> Option<MetaDigest> {
        match self {
            Self::Unknown => None,
            Self::Empty => Some(MetaDigest::of(&[])),
            Self::Known(known) => Some(known.digest),
        }
    }

    /// Returns whether the metadata is known, at least by its digest.
    pub(crate) const fn is_described(&self) -> bool {
        match self {
            Self::Unknown => false,
            Self::Empty | Self::Known(_) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_tell_apart_what_differs_in_one_bit_or_in_length() {
        let base = [0_u8; 40];
        let digest = MetaDigest::of(&base);
        assert_eq!(digest, MetaDigest::of(&[0; 40]));
        assert_ne!(digest, MetaDigest::of(&[0; 39]));
        for bit in 0..40 * 8 {
            let mut other = base;
            other[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(digest.hash, MetaDigest::of(&other).hash);
        }
    }
}
