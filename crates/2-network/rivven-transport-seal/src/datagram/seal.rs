//! Sealing of sent datagrams.

use std::{fmt, sync::Arc};

use rivven_crypto::{AeadKey, EntropyError, random_bytes};
use rivven_transport_rpc::{LocalIdentity, PeerIdentity, internal::SealMetrics};
use rivven_types::{ClusterId, explain};

use super::{
    GossipKeys, KeyRing, MAX_PLAINTEXT,
    header::{Header, Salt},
};

/// Upper bound of the random first counter, in bits. Leaves more counters than a node can use between two
/// starts.
const FIRST_COUNTER_BITS: u32 = 62;

/// Seals the datagrams of a node, from its start until it stops.
///
/// The key is derived from the group key and the node's identity, and the nonce is a counter. A restart never
/// reuses a nonce as long as the boot epoch rises or the instance id is new. **Create one sealer per start.**
/// The first counter is random: if a disk is rolled back or a second sealer is created by mistake, the two
/// counter ranges do not overlap. Receivers drop the lower range as replays, and no plaintext leaks. Use
/// [`Self::salted`] for a node without a durable boot epoch.
pub struct DatagramSealer {
    keys: GossipKeys,
    cluster: ClusterId,
    sender: PeerIdentity,
    salt: Option<Salt>,
    next: u64,
    derived: Option<Derived>,
    metrics: SealMetrics,
}

/// Derived key in use. Replaced with a new ring or a new block of counters.
struct Derived {
    ring: Arc<KeyRing>,
    block: u64,
    key: AeadKey,
}

impl fmt::Debug for DatagramSealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DatagramSealer")
            .field("sender", &self.sender)
            .field("keys", &self.keys)
            .finish_non_exhaustive()
    }
}

/// Reason why a datagram was not sealed. Send nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SealError {
    /// The plaintext is longer than [`MAX_PLAINTEXT`]. Split it.
    TooLong(usize),
    /// This node has no keys yet. It gets them from a peer, or takes part in creating the first ones; wait.
    NoKeys,
    /// All counters of this start are used. Restart the node.
    Exhausted,
}

explain! {
    impl SealError -> &'static str {
        Self::TooLong(len) =>
            DATAGRAM_TOO_LONG("{len} bytes do not fit a datagram, the limit is {MAX_PLAINTEXT}"),
        Self::NoKeys => DATAGRAM_NO_KEYS("this node has no gossip keys yet")
            remedy("it gets them from its peers"),
        Self::Exhausted => DATAGRAM_KEY_EXHAUSTED("all datagram counters of this start are used")
            remedy("restart the node"),
    }
}

impl DatagramSealer {
    /// Creates a sealer for a node with a durable boot epoch that rises with every start.
    #[must_use]
    pub fn new(keys: impl Into<GossipKeys>, local: &LocalIdentity) -> Self {
        // Without entropy the counter starts at 0; the boot epoch still makes nonces unique.
        let first = random_bytes().map_or(0, u64::from_be_bytes) >> (u64::BITS - FIRST_COUNTER_BITS);
        Self::starting_at(keys, local, first)
    }

    /// Creates a sealer for a node without a durable boot epoch: a random salt replaces it in the key
    /// derivation, and adds 16 bytes to every datagram.
    ///
    /// # Errors
    /// [`EntropyError`]: without randomness nonces could repeat.
    pub fn salted(keys: impl Into<GossipKeys>, local: &LocalIdentity) -> Result<Self, EntropyError> {
        let salt = random_bytes()?;
        Ok(Self::starting_at(keys, local, 0).with_salt(salt))
    }

    pub(super) fn starting_at(keys: impl Into<GossipKeys>, local: &LocalIdentity, first: u64) -> Self {
        Self {
            keys: keys.into(),
            cluster: local.cluster,
            sender: local.as_peer(),
            salt: None,
            next: first,
            derived: None,
            metrics: SealMetrics::new(),
        }
    }

    pub(super) fn with_salt(mut self, salt: Salt) -> Self {
        self.salt = Some(salt);
        self
    }

    /// Replaces the content of `out` with `plaintext`, sealed under the current key of the ring.
    ///
    /// # Errors
    /// [`SealError`]; `out` is then empty.
    pub fn seal(&mut self, plaintext: &[u8], out: &mut Vec<u8>) -> Result<(), SealError> {
        out.clear();
        let sealed = self.try_seal(plaintext, out);
        match &sealed {
            Ok(()) => self.metrics.sealed(out.len()),
            Err(_) => out.clear(),
        }
        sealed
    }

    fn try_seal(&mut self, plaintext: &[u8], out: &mut Vec<u8>) -> Result<(), SealError> {
        if plaintext.len() > MAX_PLAINTEXT {
            return Err(SealError::TooLong(plaintext.len()));
        }
        let loaded = self.keys.load();
        let ring = loaded.as_ref().ok_or(SealError::NoKeys)?;
        let counter = self.next;
        self.next = counter.checked_add(1).ok_or(SealError::Exhausted)?;
        let header = Header {
            key_epoch: ring.current().wire_epoch(),
            sender: self.sender.clone(),
            counter,
            salt: self.salt,
        };
        let block = header.block();
        let is_derived = |derived: &Derived| Arc::ptr_eq(&derived.ring, ring) && derived.block == block;
        if !self.derived.as_ref().is_some_and(is_derived) {
            self.derived = Some(Derived {
                ring: Arc::clone(ring),
                block,
                key: header.subkey(ring.current(), self.cluster),
            });
        }
        let derived = self.derived.as_ref().ok_or(SealError::NoKeys)?;
        header.encode(out);
        let header_len = out.len();
        out.extend_from_slice(plaintext);
        let (clear, body) = out.split_at_mut_checked(header_len).unwrap_or_default();
        let tag = derived.key.seal(counter, clear, body);
        out.extend_from_slice(&tag.map_err(|_| SealError::TooLong(plaintext.len()))?);
        Ok(())
    }
}
