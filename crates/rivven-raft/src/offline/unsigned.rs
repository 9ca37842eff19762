//! Replacement for the check of signatures in a build without the feature `signed-backups`. Checksums are still
//! verified.

use std::{convert::Infallible, path::Path};

use rivven_raft_store::{SnapshotFile, Trailer};

use super::{BackupSignature, OfflineError};
use crate::types::TypeConfig;

/// No caller can name authorities in this build.
pub(super) type Authorities = Infallible;

/// Reports no signature, because none can be verified.
pub(super) const fn check_signature(
    _: &SnapshotFile<TypeConfig>,
    _: &Path,
    _: &Trailer,
    _: Option<&Authorities>,
) -> Result<Option<BackupSignature>, OfflineError> {
    Ok(None)
}
