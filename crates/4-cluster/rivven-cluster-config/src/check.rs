//! [`Check`]: errors about settings that are out of range or conflict with others.

mod addresses;
mod audit;
pub(super) mod node_id;
pub(super) mod paths;

use super::{
    error::{ConfigError, ConfigErrorKind},
    settings::ClusterConfig,
};
use crate::error::origin::Origin;

/// Maximum number of founders.
pub(super) const MAX_FOUNDERS: usize = 15;

pub(super) struct Check<'a>(pub(super) &'a ClusterConfig);

impl Check<'_> {
    pub(super) fn origin(&self, path: &str) -> Origin {
        self.0.origins.origin(path)
    }

    pub(super) fn invalid(
        &self,
        path: &str,
        problem: impl AsRef<str>,
        help: impl Into<String>,
    ) -> ConfigError {
        let origin = self.origin(path);
        let message = format!("`{path}`: {}", problem.as_ref());
        ConfigError::new(ConfigErrorKind::InvalidValue, origin, message).help(help)
    }
}
