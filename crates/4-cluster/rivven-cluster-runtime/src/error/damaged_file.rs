//! Damaged files of the data directory that a start replaces.

use std::path::Path;

use crate::StartError;

/// Removes a damaged file that the node can do without.
///
/// # Errors
/// The file cannot be removed.
pub fn discard_damaged(path: &Path) -> Result<(), StartError> {
    tracing::warn!(path = %path.display(), "the file is damaged, and is replaced");
    rivven_disk::remove(path).map_err(|cause| StartError::file(path, cause))
}
