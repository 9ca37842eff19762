//! Configuration of a cluster node: its settings, their YAML form, and errors that say what to change.
//!
//! Part of `rivven-cluster`, which re-exports the items at the top level. The modules serve the other crates of that
//! family, which require exactly this version, and may change in any release.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

mod agreement;
mod check;
mod dev;
mod error;
mod load;
mod reference;
mod schema;
mod sections;
pub mod settings;
mod shareable;
#[cfg(test)]
mod tests;
pub mod validate;
mod yaml;

pub use agreement::Compared;
pub use check::paths::check_expanded;
pub use error::{ConfigError, ConfigErrorKind};
pub use reference::{SettingRow, settings_reference};
pub use schema::Agreement;
pub use sections::Sections;
pub use settings::{
    AdminSection, ClusterConfig, GossipSection, IssuerSection, PartitioningSection, Profile, RaftSection,
    Renewal, TlsSection,
    anonymous::AnonymousAccess,
    audit::{AuditSection, AuditTarget},
    backup::BackupSection,
    records::RecordsSection,
};
