//! Reports about the nodes of a cluster: whether each answers, and whether it can serve.
//!
//! Part of `rivven-cluster`. The modules serve the other crates of that family, which require exactly this version, and
//! may change in any release.

mod bandwidth;
pub mod condition;
pub mod contacts;
mod distance;
mod fitness;
pub mod hand_over;
mod links;
pub mod observe;
pub mod peers;
mod reach;
pub mod report;
