//! Checks of the two versions of openraft that programs can have (`docs/design/openraft.md`).

pub(crate) mod alpha;
pub(crate) mod resolutions;
