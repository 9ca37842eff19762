//! SWIM membership with Lifeguard: a pure protocol core and a UDP driver.
//!
//! [`Swim`] is the protocol core. Its inputs are datagrams and times; its outputs are datagrams, events and one
//! deadline. It reads no clock, opens no socket, takes its random seed as an argument, and builds without `std`, so
//! that one thread can simulate thousands of members. `SwimNode` (feature `driver`, on by default) runs the core on a
//! UDP socket.
//!
//! Gossip gives hints, not guarantees. An alive member may be failing, and a dead member may only be partitioned.
//! Actions that must not happen twice need more than this crate.
//!
//! References: Das, Gupta, Motivala, "SWIM" (DSN 2002); Dadgar, Phillips, Currey, "Lifeguard" (DSN-W 2018).
// Runs the examples as tests.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]
#![cfg_attr(doctest, doc = concat!("```\n", include_str!("../examples/membership.rs"), "```"))]
#![no_std]

extern crate alloc;
#[cfg(any(feature = "driver", test))]
extern crate std;

mod broadcast;
mod config;
#[cfg(feature = "driver")]
mod driver;
mod event;
mod identity;
mod member;
mod meta;
mod rng;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
mod suspicion;
mod swim;
mod table;
mod time;
mod wire;

pub use broadcast::{BroadcastError, MAX_BROADCAST_LEN, MAX_BROADCASTS};
pub use config::{ConfigError, Settings, SwimConfig};
#[cfg(feature = "driver")]
pub use driver::{MemberBatches, MemberEvents, Messages, StartError, SwimBuilder, SwimNode};
pub use event::{Broadcast, Event, MemberEvent};
pub use identity::{Identity, Incarnation};
pub use member::{Health, MemberState, MemberView};
pub use meta::MAX_META_LEN;
pub use swim::{Command, MAX_MEMBERS, StreamEvent, Swim, Transmit};
pub use time::Time;
pub use wire::{MAX_DATAGRAM_LEN, MAX_STREAM_LEN, MIN_DATAGRAM_LEN, SENT_DATAGRAM_LEN};

pub use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId, PeerAddr};
#[cfg(feature = "driver")]
pub use {
    rivven_transport_rpc::LocalIdentity,
    rivven_transport_seal::datagram::{GossipKey, GossipKeyError, GossipKeys},
};
