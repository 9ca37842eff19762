//! Runs a whole cluster, and your program on top of it, from one seed: real consensus, gossip, placement and storage
//! code on simulated machines, in simulated time, with faults.
//!
//! ```no_run
//! use rivven_cluster::{Cluster, duties::MetadataOnly};
//! use rivven_sim::Faults;
//! use std::time::Duration;
//!
//! rivven_sim::seeded_entropy!(); // once in each test binary
//!
//! # fn main() {
//! rivven_sim::run(0..20, |world| async move {
//!     let nodes = world.cluster(3, |node| Cluster::start_with(node.config(), MetadataOnly)).await;
//!     world.faults(Faults::everything()).during(Duration::from_secs(60)).await;
//!     nodes[0].cluster().unwrap().kv().put("it", "works").await.unwrap();
//! });
//! # }
//! ```
//!
//! Each seed runs in a process of its own, in one thread. Equal seeds give equal runs, so a failure can be repeated:
//! it prints its seed, the command, and the last events. See [`run`].
//!
//! Checked without further code: no two processes lead a partition at the same time, fencing tokens rise, keys are
//! linearizable and writes of sessions applied once, all nodes agree on the assignments once the faults end, no node
//! stops by itself, nothing panics. Two clients use the keys below `rivven-sim/` for that. Add checks of your own with
//! `assert!`, in any task. [`Trouble::rounds`] also checks that the cluster serves while faults last, and that its
//! verdict on itself is true.
//!
//! Simulated are time, the network, the disks of the nodes, the clocks of the consensus core, and randomness. Files of
//! your program are simulated if it opens them with `rivven_disk` below [`Node::dir`]. Its tasks are suspended and
//! killed with their node if it starts them with [`Node::spawn`]. Those of `tokio::spawn` go on, but cannot write to
//! the disk of a node that is paused or has lost its power.

#![cfg_attr(doctest, doc = include_str!("../README.md"))]

mod damage;
mod environment;
mod faults;
mod host;
mod keys;
pub mod linear;
mod machine;
mod model;
mod node;
mod process;
mod rng;
mod rounds;
mod trace;
mod world;

pub use damage::Damage;
pub use faults::{Faults, Trouble};
pub use host::Host;
pub use machine::image::{Image, Volume};
pub use model::Fault;
pub use node::Node;
pub use process::{Seeds, run, simulate};
pub use rng::Chance;
pub use trace::Trace;
pub use world::World;

/// Model of machines and faults, and the seeded entropy, for the macros and simulations of this repository. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        model::{Boot, Computer, Site, System, inflict},
        process::entropy::{fill, take_over},
    };
}
