//! All that differs between the versions of openraft (`docs/design/openraft.md`).
//!
//! Both modules have the same items. The documentation of an item in `stable` says what callers can rely on. Each
//! module has the guards against the faults of its version.

#[cfg(openraft_alpha)]
mod alpha;
#[cfg(not(openraft_alpha))]
mod stable;

#[cfg(openraft_alpha)]
pub(crate) use alpha::*;
#[cfg(not(openraft_alpha))]
pub(crate) use stable::*;
