//! [`OriginArgs`]: the authority that a backup is checked with.

use std::path::{Path, PathBuf};

use clap::Args;
use rivven_cluster::{
    identity::Authorities,
    offline::{self, BackupReport, OfflineError, Signer},
    transport::Provider,
};
use rivven_types::codes;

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
            Failure::new(codes::BACKUP_AUTHORITY_UNUSABLE, "cannot read --ca: ").because(&error)
        })
    }

    /// Verifies a backup of keys.
    pub(crate) fn verify(&self, file: &Path) -> Result<BackupReport, OfflineError> {
        offline::verify_backup(file, self.signer())
    }

    /// Signer that a backup of keys must have.
    pub(crate) fn signer(&self) -> Signer<'_> {
        self.ca.as_deref().map_or(Signer::Any, Signer::Authority)
    }
}
