//! [`ApiAccessSection`]: settings that determine who may use the HTTP API.

use crate::yaml::value::Choice;

/// Access to the HTTP API: `anonymous` in the section `admin`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ApiAccessSection {
    /// `admin.anonymous`: permissions of requests without a token or certificate. Default [`AnonymousAccess::Metrics`].
    pub anonymous: AnonymousAccess,
}

/// Permissions of requests without a token or certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnonymousAccess {
    /// Read everything, keys included, but no backups.
    Read,
    /// Health probes and metrics.
    #[default]
    Metrics,
    /// Health probes.
    Health,
}

impl Choice for AnonymousAccess {
    const ALL: &'static [(&'static str, Self)] = &[
        ("read", Self::Read),
        ("metrics", Self::Metrics),
        ("health", Self::Health),
    ];
}
