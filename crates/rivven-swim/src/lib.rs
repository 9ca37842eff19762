//! SWIM membership with Lifeguard: a pure protocol core and a UDP driver.
#![doc = ""]
#![doc = include_str!("../README.md")]
// Runs the example as a test.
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
