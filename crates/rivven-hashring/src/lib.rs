//! Consistent hashing with virtual nodes, by a frozen and documented hash.
#![doc = ""]
#![doc = include_str!("../README.md")]
// Runs the example as a test.
#![cfg_attr(doctest, doc = concat!("```\n", include_str!("../examples/ring.rs"), "```"))]
#![no_std]

extern crate alloc;
#[cfg(any(feature = "std", test))]
extern crate std;

mod error;
mod name;
mod node;
mod ring;
#[cfg(feature = "std")]
mod shared;
mod spec;
#[cfg(feature = "svg")]
mod svg;
mod table;

pub use error::RingError;
pub use name::{NameFault, NodeName};
pub use node::{RingNode, Weight};
pub use ring::{Generation, Moved, Ring, RingDiff, RingMap, Walk};
#[cfg(feature = "std")]
pub use shared::{HashRing, Owner, RingReader};
pub use spec::{Position, SpecVersion, TopicKey, key_partition};
pub use table::{SlotSet, SlotTable};

/// Default number of virtual nodes for a node of weight 100.
///
/// With 128 virtual nodes the share of a node varies by about `1 / sqrt(128)`, 9 %. More virtual nodes balance better,
/// and cost memory and lookup time. For an exact balance, keep an explicit assignment instead.
pub const DEFAULT_VIRTUAL_NODES: u32 = 128;

/// Upper limit for the virtual nodes of a node of weight 100.
pub const MAX_VIRTUAL_NODES: u32 = 4_096;

/// Upper limit for the nodes in a ring.
pub const MAX_NODES: usize = 10_000;

/// Upper limit for the tokens in a ring, over all nodes. Each takes ten bytes of memory.
///
/// Enough for [`MAX_NODES`] nodes of normal weight with [`DEFAULT_VIRTUAL_NODES`].
pub const MAX_TOKENS: usize = 1 << 21;

/// Upper limit for the name of a node or zone, in bytes.
pub const MAX_NAME_LEN: usize = 255;

/// Limits for the number of slots of a table, as powers of two.
pub const SLOT_BITS: core::ops::RangeInclusive<u32> = 4..=20;

/// Upper limit for the replicas per slot of a table.
pub const MAX_SLOT_REPLICAS: usize = 8;
