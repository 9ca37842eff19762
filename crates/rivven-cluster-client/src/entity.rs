//! Entities, as programs declare and call them. `rivven-cluster-entities` runs them.
//!
//! | Module | Job |
//! |---|---|
//! | `declaration` | the traits that a program implements |
//! | `reference` | [`EntityRef`], which sends a call until its outcome is known |
//! | `handling` | the calls that a running handler makes to other entities |
//! | `state` | reads stored JSON that lacks fields |
//! | `wire` | the headers of requests and replies, and the names of keys |

mod declaration;
pub mod handling;
mod reference;
pub mod state;
pub mod wire;

pub use self::{
    declaration::{Entity, Handle},
    reference::EntityRef,
};
