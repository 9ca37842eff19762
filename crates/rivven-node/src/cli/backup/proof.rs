//! [`ProofArgs`]: decides which authority must have signed a backup that is restored.

use std::path::Path;

use clap::Args;
use rivven_backup::Selection;
use rivven_types::{codes, internal::ShellCommand};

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

    /// Authority for a restore into a stopped node. A node that keeps its certificates falls back to its own.
    pub(crate) fn for_node(&self, keeps_certificates: bool) -> Result<OriginArgs, Failure> {
        if !keeps_certificates && self.any_signer {
            return Ok(OriginArgs { ca: None });
        }
        if keeps_certificates || self.origin.ca.is_some() {
            return Ok(self.origin.clone());
        }
        let cause = "the certificates of a new cluster cannot prove who wrote the backup";
        let remedy = "give --ca with the ca.pem of the cluster that it is from, or --keep-certificates to restore in \
                      its place. If that ca.pem is lost, --any-signer restores it without proof";
        Err(Failure::new(codes::BACKUP_AUTHORITY_UNUSABLE, cause).with_remedy(remedy))
    }

    /// Adds these options to `command`.
    pub(super) fn add_to(&self, mut command: ShellCommand) -> ShellCommand {
        if let Some(ca) = &self.origin.ca {
            command = command.option("--ca", ca.display());
        }
        if self.any_signer {
            command = command.words("--any-signer");
        }
        command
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
