//! Keys whose values are the JSON of a type.

mod follow;
pub mod json;
mod key;
mod key_watch;
mod mirror;

pub use self::{
    json::Storable,
    key::Key,
    key_watch::KeyWatch,
    mirror::{Mirror, MirrorView},
};
