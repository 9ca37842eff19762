//! Paths that begin with `~`.
//!
//! They are refused and not expanded. A service and its operator have different home directories, so one file would name
//! two places.

use std::path::Path;

use super::Check;
use crate::ConfigError;

/// Refuses a path that begins with `~`, which only a shell expands. The error is the remedy.
///
/// # Errors
/// The path begins with `~`.
pub fn check_no_tilde(path: &Path) -> Result<(), String> {
    if !path.as_os_str().as_encoded_bytes().starts_with(b"~") {
        return Ok(());
    }
    Err(format!(
        "only a shell expands `~`; write the whole path, or ./{} for a name that begins with `~`",
        path.display()
    ))
}

impl Check<'_> {
    pub(crate) fn paths(&self) -> Result<(), ConfigError> {
        let config = self.0;
        for (setting, path) in [
            ("cluster.data_dir", &config.data_dir),
            ("cluster.tls_dir", &config.tls_dir),
            ("cluster.tls.issuer.ca_key", &config.tls.issuer.ca_key),
            ("cluster.records.dir", &config.records.dir),
            ("cluster.backup.dir", &config.backup.dir),
            ("cluster.backup.copy_program", &config.backup.copy_program),
            ("cluster.audit.file", &config.audit.file),
        ] {
            if let Some(Err(help)) = path.as_deref().map(check_no_tilde) {
                return Err(self.invalid(setting, "the path begins with `~`", help));
            }
        }
        Ok(())
    }
}
