//! [`OriginArgs`]: the authority that a backup is checked with.

use std::path::{Path, PathBuf};

use clap::Args;
use rivven_cluster::{
    identity::Authorities,
    offline::{self, BackupReport, OfflineError},
    transport::Provider,
};

use crate::cli::failure::Failure;

#[derive(Clone, Debug, Args)]
pub(crate) struct OriginArgs {
    /// Accept the backup only if it was signed in the cluster that it comes from. PATH is the ca.pem of that cluster, or a
    /// directory that contains the file.
    #[arg(long, value_name = "PATH")]
    pub(crate) ca: Option<PathBuf>,
}

impl OriginArgs {
    /// Authorities for a backup of records.
    pub(crate) fn authorities(&self) -> Result<Option<Authorities>, Failure> {
        let read = self
            .ca
            .as_ref()
            .map(|ca| Authorities::read(ca, &Provider::default()));
        read.transpose().map_err(|error| {
            let message = format!("cannot read --ca: {error}");
            Failure::usage("backup-authority-unusable", message)
        })
    }

    /// Verifies a backup of keys.
    pub(crate) fn verify(&self, file: &Path) -> Result<BackupReport, OfflineError> {
        match &self.ca {
            Some(ca) => offline::verify_backup_from(file, ca),
            None => Ok(offline::verify_backup(file)?),
        }
    }
}
