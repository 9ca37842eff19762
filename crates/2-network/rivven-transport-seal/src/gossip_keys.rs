//! Gossip keys of a cluster: storage, distribution over mutual TLS, and rotation without interruption.
//!
//! - [`KeyRingStore`] holds the key ring of one node. It makes a ring durable before it uses or announces it,
//!   never replaces it with an older one, answers peers, and fetches newer rings.
//! - [`plan`] decides the next step of a rotation, from the members' acknowledgements and the time elapsed.
//! - [`KeyRotation`] executes these steps. Only one node at a time may, the leader of the Raft group.
//!
//! Nodes seal under a new key only after every live member and a majority of all members have acknowledged it
//! durably. They drop the old key only after the same acknowledgement of its successor. So two communicating
//! nodes always share a key, except a node that was offline for both steps: it receives datagrams under an
//! unknown key and fetches the ring. Two majorities share a node, so a new controller always sees the
//! rotation that its predecessor began.

mod key_ring_store;
mod message;
mod plan;
mod rotation;
mod store;
#[cfg(test)]
mod tests;

pub use key_ring_store::{AdoptError, CallerMembership, KeyRingStore};
pub use plan::{Answer, KeyDemand, KeyStep, RotationPolicy, plan};
pub use rotation::{KeyRotation, RotationInput};
pub use store::KeyFileError;

// For the other crates of this workspace. These may change in any release.
#[doc(hidden)]
pub use plan::KeyMember;
