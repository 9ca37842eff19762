//! The state of a program behind an interface without its types, so that the rest of this crate is compiled once.

mod byte_sum;
mod disk;
mod hash;
mod interface;
mod memory;
pub(crate) mod round_trip;

pub(crate) use self::{
    byte_sum::ByteSum,
    disk::OnDisk,
    interface::{Answer, Content, Failure, Machine, Open, Opener},
    memory::InMemory,
};
