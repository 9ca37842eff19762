//! Type-erased interface to a program's state, so that the rest of this crate is not generic and is compiled only once.

mod byte_sum;
mod checksums;
mod disk;
mod effects;
mod failure;
mod hash;
pub(crate) mod image;
mod interface;
mod json;
mod memory;
mod migrations;
mod program;
pub(crate) mod round_trip;

pub(crate) use self::{
    byte_sum::ByteSum,
    checksums::Checksums,
    disk::OnDisk,
    effects::{Effect, EffectKind},
    failure::Failure,
    interface::{Answer, Content, Hashing, Machine, Open, Opener, Queried, Reply, Timer},
    json::JsonCodec,
    memory::{IMAGE_FILE, InMemory},
    program::Program,
    round_trip::EncodedCommand,
};
