//! Code that was written for the released store, and for the alpha of openraft. `cargo xtask alpha` runs it.

#![cfg(unix)]

mod readme;

/// Each public item of each release. The test is that it compiles.
#[allow(warnings, clippy::all, reason = "generated code, which is never called")]
mod api {
    include!("../../../../tests/released/1f99e114/rivven_raft_store.rs");
    include!("../../../../tests/released/210dbfa/rivven_raft_store.rs");
    include!("../../../../tests/released/3f11df17/rivven_raft_store.rs");
    include!("../../../../tests/released/44a43d7/rivven_raft_store.rs");
    include!("../../../../tests/released/44cb7210/rivven_raft_store.rs");
}
