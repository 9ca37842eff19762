//! [`ProofArgs`]: decides which authority must have signed a backup that is restored.

use std::path::{Path, PathBuf};

use clap::Args;
use rivven_backup::Selection;
use rivven_types::codes;

use crate::cli::{
    args::origin::OriginArgs, failure::Failure, kv::connection::ConnectArgs, runtime::block_on,
};

#[derive(Clone, Debug, Args)]
pub(crate) struct ProofArgs {
    #[command(flatten)]
    origin: OriginArgs,
    /// Accept a backup from any signer, or from none. Only for a backup that is unsigned, or whose ca.pem is lost.
    #[arg(long, conflicts_with = "ca")]
    any_signer: bool,
}

impl ProofArgs {
    /// Makes `selection` check the origin of a backup of records.
    pub(crate) fn apply(&self, selection: &mut Selection, connection: &ConnectArgs) -> Result<(), Failure> {
        selection.accepts_any_signer = self.any_signer;
        if !self.any_signer {
            selection.authorities = self.or_callers(connection)?.authorities()?;
        }
        Ok(())
    }

    /// Checks the origin of the backup of keys in `file`.
    pub(crate) fn check_keys(&self, file: &Path, connection: &ConnectArgs) -> Result<(), Failure> {
        if !self.any_signer {
            self.or_callers(connection)?.verify(file)?;
        }
        Ok(())
    }

    pub(super) const fn accepts_any_signer(&self) -> bool {
        self.any_signer
    }

    /// Authority of `--ca`, or else the one in `dir`.
    pub(super) fn or_authority(&self, dir: PathBuf) -> OriginArgs {
        OriginArgs {
            ca: Some(self.origin.ca.clone().unwrap_or(dir)),
        }
    }

    /// Authority for a restore into a node that has the certificate of another cluster.
    pub(super) fn for_new_cluster(&self) -> Result<OriginArgs, Failure> {
        if self.any_signer || self.origin.ca.is_some() {
            return Ok(self.origin.clone());
        }
        let cause =
            "the node's certificate is of another cluster than the backup, so it cannot prove who wrote that";
        let remedy = "give the node its earlier certificates. To create a new cluster instead, give --ca with the ca.pem \
                      of the old one. If that is lost, --any-signer restores without proof";
        Err(Failure::new(codes::BACKUP_AUTHORITY_UNUSABLE, cause).with_remedy(remedy))
    }

    /// Authority of `--ca`, or else that of the certificate with which `connection` is made.
    fn or_callers(&self, connection: &ConnectArgs) -> Result<OriginArgs, Failure> {
        if self.origin.ca.is_some() {
            return Ok(self.origin.clone());
        }

        let config = connection.server().config_or_host(connection.timeout);
        match block_on(Box::pin(config)) {
            Ok(config) => Ok(OriginArgs {
                ca: Some(config.tls_dir),
            }),
            Err(failure) => {
                Err(failure.after("without --ca, the backup is checked with your certificate, but "))
            }
        }
    }
}
