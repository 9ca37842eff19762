//! [`ProofArgs`]: decides which authority must have signed a backup that is restored.

use clap::Args;

use crate::cli::{
    args::origin::OriginArgs, failure::Failure, kv::connection::ConnectArgs, run::dev, runtime::block_on,
};

#[derive(Clone, Debug, Args)]
pub(crate) struct ProofArgs {
    #[command(flatten)]
    pub(crate) origin: OriginArgs,
    /// Accept a backup without proof of who wrote it. Default: it must be signed under the authority of --ca, or else under
    /// that of your own certificate.
    #[arg(long, conflicts_with = "ca")]
    pub(crate) unsigned: bool,
}

impl ProofArgs {
    /// Authority for a restore into the running cluster that `connection` leads to.
    pub(crate) fn or_callers(&self, connection: &ConnectArgs) -> Result<OriginArgs, Failure> {
        if self.is_stated() {
            return Ok(self.origin.clone());
        }
        let dev_dirs = [dev::admin_dir, dev::client_dir];
        let config = connection.server().config_or_dev(&dev_dirs, connection.timeout);
        match block_on(Box::pin(config)) {
            Ok(config) => Ok(OriginArgs {
                ca: Some(config.tls_dir),
            }),
            Err(failure) => {
                Err(failure.after("without --ca, the backup is checked with your certificate, but "))
            }
        }
    }

    /// Authority for a restore into a stopped node. A node that keeps its certificates falls back to its own.
    pub(crate) fn for_node(&self, keeps_certificates: bool) -> Result<OriginArgs, Failure> {
        if self.is_stated() || keeps_certificates {
            return Ok(self.origin.clone());
        }
        let message = "the certificates of a new cluster cannot prove who wrote the backup; give --ca with the ca.pem of the \
                       cluster that it is from, or --keep-certificates to restore in its place. --unsigned restores it \
                       without proof";
        Err(Failure::usage("backup-authority-unusable", message))
    }

    const fn is_stated(&self) -> bool {
        self.unsigned || self.origin.ca.is_some()
    }
}
