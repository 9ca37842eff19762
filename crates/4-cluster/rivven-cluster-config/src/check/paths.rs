//! Paths that begin with `~` or a variable.
//!
//! They are refused and not expanded. A service and its operator have different home directories, so one file would name
//! two places.

use std::path::Path;

use super::Check;
use crate::ConfigError;

/// Refuses a path that begins with `~`, or with a variable such as `$HOME` or `%APPDATA%`. Only a shell expands these. The
/// error is the remedy.
///
/// # Errors
/// The path begins with `~`, `$` or `%`.
pub fn check_expanded(path: &Path) -> Result<(), String> {
    let (sign, unexpanded) = match path.as_os_str().as_encoded_bytes().first() {
        Some(b'~') => ('~', "`~`"),
        Some(b'$') => ('$', "variables"),
        Some(b'%') => ('%', "variables"),
        _ => return Ok(()),
    };
    Err(format!(
        "only a shell expands {unexpanded}; write the whole path, or ./{} for a name that begins with `{sign}`",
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
            if let Some(Err(help)) = path.as_deref().map(check_expanded) {
                return Err(self.invalid(setting, "the path is not expanded", help));
            }
        }
        Ok(())
    }
}
