//! Code that programs written against each release could contain. The test is that it compiles. The modules
//! `data` and `level_8` open the files of a release.
//!
//! `cargo xtask released-api` generates the included files. If a line fails, restore the item that it names, for
//! example with a re-export under the old path.

#![cfg(unix)]
#![allow(warnings, clippy::all, reason = "generated code, which is never called")]

mod data;
mod level_8;
mod stream_client;

include!("1f99e114/all.rs");
include!("210dbfa/all.rs");
include!("3f11df17/all.rs");
include!("44a43d7/all.rs");
include!("44cb7210/all.rs");

// The generator omits the bound that this alias of release 0.1.4 needs, and so has no check for it.
fn query_view<M: rivven_state::Messages>(
    view: *mut rivven_state::QueryView<M>,
) -> *mut Box<dyn FnOnce(M::Query) -> Result<M::Reply, rivven_state::BoxError>> {
    view
}
