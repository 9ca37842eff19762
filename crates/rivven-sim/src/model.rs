//! Model of machines and faults, which the simulation of whole clusters shares with that of consensus alone.

mod computer;
mod effect;
mod fault;

pub(crate) use self::effect::{Effect, announce};
pub use self::{
    computer::{Boot, Computer, System},
    effect::{Site, inflict},
    fault::Fault,
};
