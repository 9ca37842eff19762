//! Sealed datagrams: short messages between members, encrypted, authenticated and protected from replay.
//!
//! Pure: bytes in, bytes out. `docs/formats/wire.md` describes the layout. All members share one group key,
//! so a member can forge datagrams of another member. Treat the content as a hint, never as a decision.
//!
//! Keys come from a [`KeyRing`]: a node seals under its current key and opens under the previous, the current
//! and the next one, so members can change keys one after another without losing datagrams. [`GossipKeys`] is
//! the handle that replaces the ring of a running sealer and opener.

mod error;
mod header;
mod key;
mod keys;
mod open;
mod ring;
mod seal;
#[cfg(test)]
mod tests;
mod window;

pub use error::OpenError;
pub use header::{MAX_DATAGRAM, MAX_PLAINTEXT, SEAL_OVERHEAD};
pub use key::{GossipKey, GossipKeyError};
pub use keys::GossipKeys;
pub use open::DatagramOpener;
pub(crate) use ring::MAX_RING_TEXT;
pub use ring::{EpochKey, KeyRing, RingError, RingVersion};
pub use seal::{DatagramSealer, SealError};
