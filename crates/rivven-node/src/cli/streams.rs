//! Commands for records and consumer groups.

pub(crate) mod consume;
pub(crate) mod group;
pub(crate) mod place;
pub(crate) mod produce;
pub(crate) mod trim;
