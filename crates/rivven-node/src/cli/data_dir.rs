//! Commands for the data directory of a stopped node.

pub(crate) mod check;
pub(crate) mod idle;
pub(super) mod members;
pub(super) mod owner;
pub(crate) mod recover;
pub(crate) mod reset;
pub(crate) mod staged;
