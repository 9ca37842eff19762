//! Logs on several nodes of one process, with real sockets, certificates and files.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::disallowed_methods,
    reason = "tests fail by panicking"
)]

mod ageing;
mod clients;
mod disks;
mod holes;
mod metrics;
mod mistakes;
mod moves;
mod nodes;
mod reads;
mod rounds;
mod topics;
mod truncations;
