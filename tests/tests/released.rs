//! Code that programs written against each release could contain. The test is that it compiles. The module
//! `data` opens the files of a release.
//!
//! `cargo xtask released-api` generates the included files. If a line fails, restore the item that it names, for
//! example with a re-export under the old path.

#![cfg(unix)]
#![allow(warnings, clippy::all, reason = "generated code, which is never called")]

#[path = "released/data.rs"]
mod data;
#[path = "released/stream_client.rs"]
mod stream_client;

include!("../released/1f99e114/all.rs");
include!("../released/210dbfa/all.rs");
include!("../released/3f11df17/all.rs");
include!("../released/44a43d7/all.rs");
