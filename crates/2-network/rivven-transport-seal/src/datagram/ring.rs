//! Key ring: previous, current and next group key, and the order in which rings supersede each other.
//!
//! A ring is immutable. Each change makes a new ring with a higher [`RingVersion`]. The highest version wins
//! on every node, so all nodes converge whatever the order in which they exchange rings.
//! [`crate::gossip_keys`] decides when a change is safe; this module defines the changes:
//!
//! ```text
//! settled        current                     sealed under n, opened under n
//!   staged       current, next               all nodes learn n + 1, no node seals under it
//!   activated    previous, current           sealed under n + 1; datagrams sealed under n still open
//!   retired      current                     datagrams sealed under n no longer open
//! ```

#[cfg(test)]
mod tests;
mod text;

use std::fmt;

use rivven_crypto::hkdf_sha256;
use rivven_types::explain;
use serde::{Deserialize, Serialize};

use super::GossipKey;

pub(crate) use text::MAX_RING_TEXT;

/// HKDF label that separates a ring's fingerprint from other uses of its keys.
const PRINT_LABEL: &[u8] = b"rivven gossip ring 0";

/// Maximum lead of a peer's ring over this node's ring, in terms, steps and epochs.
///
/// A larger lead is not legitimate progress: a member may be trying to make a ring that no other can
/// supersede.
const MAX_JUMP: u64 = 1 << 20;

/// Group key with the number of its epoch.
#[derive(Clone, Debug)]
pub struct EpochKey {
    epoch: u64,
    key: GossipKey,
}

impl EpochKey {
    /// Epoch in which the key is current; 0 is the key of `gossip.key`.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(super) const fn key(&self) -> &GossipKey {
        &self.key
    }

    /// Low 32 bits of the epoch, as datagrams carry it. The keys of one ring have consecutive epochs, so
    /// these bits tell them apart; key derivation uses all 64 bits.
    #[expect(clippy::cast_possible_truncation, reason = "only the low half is needed")]
    pub(super) const fn wire_epoch(&self) -> u32 {
        self.epoch as u32
    }
}

/// Version of a ring; the greater one supersedes.
///
/// Compared by term, then step, then fingerprint. Only one node may change rings during a term, and it
/// numbers its steps. If two rings have the same term and step all the same, every node picks the same one by
/// fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RingVersion {
    term: u64,
    step: u64,
    print: u64,
}

impl RingVersion {
    /// Lowest version.
    const FIRST: Self = Self {
        term: 0,
        step: 0,
        print: 0,
    };
}

impl fmt::Display for RingVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{:016x}", self.term, self.step, self.print)
    }
}

/// Reason why a ring was not adopted. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RingError {
    /// The text is not a ring, or has the format of another release.
    Malformed,
    /// The ring is implausibly far ahead of this node's. Find the node that made it; if it is genuine, remove
    /// `gossip.keys` from the data directory and restart the node.
    TooFarAhead {
        /// Version of this node's ring.
        ours: RingVersion,
        /// Version of the refused ring.
        theirs: RingVersion,
    },
}

explain! {
    impl RingError -> &'static str {
        Self::Malformed =>
            GOSSIP_KEYS_MALFORMED("this is not a valid ring of gossip keys, or another release wrote it"),
        Self::TooFarAhead { ours, theirs } =>
            GOSSIP_KEYS_TOO_FAR_AHEAD("the ring {theirs} is implausibly far ahead of {ours}"),
    }
}

/// Gossip keys of a cluster at one point in time.
#[derive(Clone)]
pub struct KeyRing {
    version: RingVersion,
    previous: Option<EpochKey>,
    current: EpochKey,
    next: Option<EpochKey>,
    since_ms: u64,
    removals: u64,
    urgent: bool,
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let epoch = |key: &Option<EpochKey>| key.as_ref().map(|key| key.epoch);
        f.debug_struct("KeyRing")
            .field("version", &self.version)
            .field("previous", &epoch(&self.previous))
            .field("current", &self.current.epoch)
            .field("next", &epoch(&self.next))
            .field("since_ms", &self.since_ms)
            .field("removals", &self.removals)
            .field("urgent", &self.urgent)
            .finish()
    }
}

impl KeyRing {
    /// Ring of a cluster that has not rotated its keys yet, from its `gossip.key`. Every other ring
    /// supersedes it.
    #[must_use]
    pub fn bootstrap(key: GossipKey) -> Self {
        Self::unversioned(EpochKey { epoch: 0, key }).versioned(0, 0)
    }

    /// First ring of a cluster without a `gossip.key`, made in `term` at `now_ms`.
    #[must_use]
    pub fn create(key: GossipKey, term: u64, now_ms: u64) -> Self {
        let mut ring = Self::unversioned(EpochKey { epoch: 1, key });
        ring.since_ms = now_ms;
        ring.versioned(term, 1)
    }

    /// Ring with `key` as the next key: all nodes open datagrams under it, no node seals under it yet.
    /// Replaces an earlier next key.
    ///
    /// `removals` and `urgent` are stored in the ring, for the next controller if this one stops.
    #[must_use]
    pub fn stage(&self, key: GossipKey, term: u64, now_ms: u64, removals: u64, urgent: bool) -> Self {
        let epoch = self.current.epoch.saturating_add(1);
        let next = Some(EpochKey { epoch, key });
        let staged = Self {
            next,
            removals,
            urgent,
            ..self.clone()
        };
        staged.changed(self, term, now_ms)
    }

    /// Ring with the next key made current. Unchanged if there is no next key.
    #[must_use]
    pub fn activate(&self, term: u64, now_ms: u64) -> Self {
        let Some(next) = self.next.clone() else {
            return self.clone();
        };
        let activated = Self {
            previous: Some(self.current.clone()),
            current: next,
            next: None,
            ..self.clone()
        };
        activated.changed(self, term, now_ms)
    }

    /// Ring without its previous key.
    #[must_use]
    pub fn retire(&self, term: u64, now_ms: u64) -> Self {
        let retired = Self {
            previous: None,
            urgent: false,
            ..self.clone()
        };
        retired.changed(self, term, now_ms)
    }

    /// Whether this ring, received from a peer, supersedes `ours`.
    ///
    /// # Errors
    /// [`RingError::TooFarAhead`].
    pub fn supersedes(&self, ours: Option<&Self>) -> Result<bool, RingError> {
        if ours.is_some_and(|ours| self.version <= ours.version) {
            return Ok(false);
        }
        // Without a ring of its own, a node compares with version 0. A peer cannot give it a ring near the
        // maximum.
        let (version, epoch) =
            ours.map_or((RingVersion::FIRST, 0), |ours| (ours.version, ours.current.epoch));
        let steps = if self.version.term == version.term {
            (self.version.step, version.step)
        } else {
            (self.version.step, 0)
        };
        let jumps = [
            (self.version.term, version.term),
            (self.current.epoch, epoch),
            steps,
        ];
        if jumps
            .iter()
            .any(|(theirs, ours)| theirs.saturating_sub(*ours) > MAX_JUMP)
        {
            return Err(RingError::TooFarAhead {
                ours: version,
                theirs: self.version,
            });
        }
        Ok(true)
    }

    /// Version of the ring.
    #[must_use]
    pub const fn version(&self) -> RingVersion {
        self.version
    }

    /// Key that was current before, if it still opens datagrams.
    #[must_use]
    pub const fn previous(&self) -> Option<&EpochKey> {
        self.previous.as_ref()
    }

    /// Key that seals datagrams.
    #[must_use]
    pub const fn current(&self) -> &EpochKey {
        &self.current
    }

    /// Key that becomes current next, if one is staged.
    #[must_use]
    pub const fn next(&self) -> Option<&EpochKey> {
        self.next.as_ref()
    }

    /// Time of the last change, in milliseconds of the clock of the node that made it.
    #[must_use]
    pub const fn since_ms(&self) -> u64 {
        self.since_ms
    }

    /// Number of nodes removed from the cluster before the last key was staged, repeated removals included.
    #[must_use]
    pub const fn removals(&self) -> u64 {
        self.removals
    }

    /// Whether the rotation in progress is to exclude a removed node.
    #[must_use]
    pub const fn urgent(&self) -> bool {
        self.urgent
    }

    /// Key with this epoch in a datagram header.
    pub(super) fn by_wire_epoch(&self, epoch: u32) -> Option<&EpochKey> {
        self.keys().find(|key| key.wire_epoch() == epoch)
    }

    /// Whether this ring and `before` have the same key under this epoch.
    ///
    /// Not constant-time: both rings belong to this node, so an attacker learns nothing from the duration.
    pub(super) fn opens_alike(&self, before: &Self, epoch: u32) -> bool {
        let keys = (self.by_wire_epoch(epoch), before.by_wire_epoch(epoch));
        matches!(keys, (Some(one), Some(other)) if one.epoch == other.epoch && one.key.bytes() == other.key.bytes())
    }

    /// All keys, the most used one first.
    fn keys(&self) -> impl Iterator<Item = &EpochKey> {
        [Some(&self.current), self.previous.as_ref(), self.next.as_ref()]
            .into_iter()
            .flatten()
    }

    const fn unversioned(current: EpochKey) -> Self {
        Self {
            version: RingVersion {
                term: 0,
                step: 0,
                print: 0,
            },
            previous: None,
            current,
            next: None,
            since_ms: 0,
            removals: 0,
            urgent: false,
        }
    }

    /// Ring with the version that follows `before`.
    fn changed(mut self, before: &Self, term: u64, now_ms: u64) -> Self {
        self.since_ms = now_ms;
        if term > before.version.term {
            self.versioned(term, 1)
        } else {
            // The ring of a later term was adopted from a peer: steps continue in that term.
            self.versioned(before.version.term, before.version.step.saturating_add(1))
        }
    }

    #[expect(
        clippy::expect_used,
        reason = "HKDF refuses only outputs above 8160 bytes, and this one is 8"
    )]
    fn versioned(mut self, term: u64, step: u64) -> Self {
        self.version = RingVersion { term, step, print: 0 };
        let mut print = [0; 8];
        hkdf_sha256(PRINT_LABEL, self.to_text().as_bytes(), &[], &mut print).expect("8 bytes are few enough");
        self.version.print = u64::from_be_bytes(print);
        self
    }
}
