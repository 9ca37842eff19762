//! Cluster tests with real sockets and files, in one program, since each program links the whole stack.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "helpers of tests fail by panicking"
)]

mod client_leaders;
mod client_routes;
mod common;
mod credentials;
mod damaged;
mod data_plane;
mod entity_grants;
mod examples;
mod exit;
mod founding;
mod gossip_keys;
mod health;
mod joining;
mod large_map;
mod leads;
mod locks;
mod membership;
mod method_grants;
mod moving;
mod one_node;
mod recover;
mod revocation;
mod sick_plane;
mod singletons;
mod sizes;
mod three_nodes;
mod transfers;
