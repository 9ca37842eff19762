//! [`HealthState`]: the verdict on a cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

/// State of a cluster. There will be no further states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HealthState {
    /// Everything works, and nothing needs an operator.
    #[default]
    Healthy,
    /// Everything is served, but something needs an operator, such as a node that is down.
    Degraded,
    /// Something is not served: there is no quorum, nothing is committed, or a partition accepts no writes.
    Unhealthy,
}

impl fmt::Display for HealthState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "HEALTHY",
            Self::Degraded => "DEGRADED",
            Self::Unhealthy => "UNHEALTHY",
        })
    }
}
