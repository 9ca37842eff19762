//! [`AnonymousAccess`]: the parts of the HTTP API that need no credential.

use crate::yaml::value::Choice;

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
