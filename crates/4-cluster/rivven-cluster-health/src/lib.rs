//! Health of a cluster node and of the whole cluster: checks, findings, the verdict and the doctor.
//!
//! Part of `rivven-cluster`, which re-exports the items at the top level. The modules serve the other crates of that
//! family, which require exactly this version, and may change in any release.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

pub mod cluster_health;
pub mod doctor;
pub mod handlers;
pub mod monitor;
pub mod node_health;

pub use cluster_health::{
    ClusterHealth, DebugInfo, FailureLimit, FailureTolerance, HealthFinding, NodeDebugInfo, NodeHealth,
    PartitionHealth,
};
pub use doctor::Diagnosis;
pub use monitor::{
    measurements::{Measurements, PartitionCounts},
    watch::ClusterWatch,
};
