//! Commands for the data directory of a stopped node.

pub(crate) mod check;
pub(crate) mod idle;
pub(super) mod owner;
pub(crate) mod reset;
