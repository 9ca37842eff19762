//! The state of a program behind an interface without its types, so that the rest of this crate is compiled once.

mod disk;
mod hash;
mod interface;
mod memory;

pub(crate) use self::{
    disk::OnDisk,
    interface::{Content, Failure, Open, Opener},
    memory::InMemory,
};
