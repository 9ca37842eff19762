//! Your own replicated state in a `rivven-cluster`.
//!
//! | Task | Start with |
//! |---|---|
//! | Replicate a type that fits into memory | [`State`], [`WithStates::state`] |
//! | Replicate a database of your own | [`DiskState`], [`WithStates::disk_state`] |
//! | Change and read it, on a node or in another program | [`StateAccess::state`], [`Replicated`] |
//! | Use the time, timers and side effects | [`Context`], [`State::next_timer`], [`StateBuilder::effects`] |
//! | Wait for a change | [`Replicated::watch`] |
//! | Find mistakes in it with a test | [`StateCheck`] |
//! | Change its types from one release to the next | [`State::VERSION`], [`State::migrations`], [`pin()`] |
#![doc = ""]
#![doc = include_str!("../README.md")]

mod builder;
mod check;
mod error;
pub mod findings;
mod group;
mod handle;
mod host;
mod local;
mod machine;
mod pin;
mod queue;
mod replica;
mod sequencer;
mod state;
mod wire;

pub use builder::{StateBuilder, WithStates};
pub use check::{CheckError, StateCheck};
pub use error::StateError;
#[doc(hidden)]
pub use handle::JsonHandle;
pub use handle::{Receipt, Replicated, StateAccess, Watch};
pub use pin::{PinError, pin, pin_messages};
#[doc(hidden)]
pub use replica::{FileCheck, check_files};
pub use state::{BoxError, Context, DiskState, EffectRun, Encoded, Messages, QueryView, State};
pub use wire::Freshness;
#[doc(hidden)]
pub use wire::check_name;

/// Items that most programs need: `use rivven_state::prelude::*`.
pub mod prelude {
    pub use crate::{
        Freshness::{AtLeast, Linearizable, Local},
        State, StateAccess as _, WithStates as _,
    };
}
