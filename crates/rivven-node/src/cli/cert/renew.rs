//! `rivven-node cert renew`: keeps a node's certificate valid from another process, so that the node itself needs no
//! access to the authority's key.

use std::{path::PathBuf, time::Duration};

use clap::{Args, value_parser};
use rivven_cluster::{NodeId, StartError, monitoring::unix_ms};
use rivven_transport::{
    Provider,
    identity::{
        CERT_FILE, HostName, IdentityWatch, NodeIdentity, RELOAD_INTERVAL, SanTemplate, Validity, create_own,
        date_text,
    },
};
use rivven_types::codes;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::{
    cli::{
        args::RunArgs,
        failure::Failure,
        output::Output,
        run::{config, log},
        runtime::block_on,
    },
    signal::Stop,
};

#[derive(Clone, Debug, Args)]
pub(crate) struct RenewArgs {
    /// Configuration file of the node, which gives its id and its TLS directory.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// TLS directory of the node, in place of the setting `cluster.tls_dir`.
    #[arg(long, value_name = "DIR")]
    tls_dir: Option<PathBuf>,
    /// Private key of the authority. Its certificate is ca.pem in the TLS directory, or else ca.pem or tls.crt beside
    /// this file.
    #[arg(long, value_name = "FILE")]
    ca_key: PathBuf,
    /// Lifetime of a new certificate: 1 to 365 days. A certificate is renewed once it has less than half of that left.
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = value_parser!(u64).range(1..=365))]
    days: u64,
    /// Check the certificate every 10 s until SIGTERM. A failure is logged, and does not end the command.
    #[arg(long)]
    watch: bool,
}

/// Certificate of one node, with the means to renew it.
struct NodeCertificate {
    node: NodeId,
    /// Hosts that a first certificate names.
    hosts: Vec<HostName>,
    tls_dir: PathBuf,
    ca_key: PathBuf,
    template: SanTemplate,
    provider: Provider,
    life: Duration,
}

/// Result of a check.
struct Checked {
    is_new: bool,
    validity: Validity,
}

pub(crate) fn run(args: RenewArgs, out: &mut Output) -> Result<(), Failure> {
    log::start_for_command()?;
    let watches = args.watch;
    let certificate = NodeCertificate::of(args)?;
    if watches {
        return block_on(certificate.watch());
    }
    let checked = certificate.renew_if_due()?;
    let expires_s = checked.validity.not_after.as_secs();
    out.fields(serde_json::json!({
        "node_id": certificate.node,
        "tls_dir": certificate.tls_dir.to_string_lossy(),
        "is_new": checked.is_new,
        "expires_s": expires_s,
    }));
    out.line(format_args!(
        "node {} {} certificate, which is valid until {}",
        certificate.node,
        if checked.is_new { "has a new" } else { "keeps its" },
        date_text(expires_s)
    ));
    Ok(())
}

impl NodeCertificate {
    fn of(args: RenewArgs) -> Result<Self, Failure> {
        let config = config::load(&RunArgs {
            config: Some(args.config),
            tls_dir: args.tls_dir,
            ..RunArgs::default()
        })?;
        let config = config.effective();
        // Both values have passed the check of the configuration.
        let template = config.tls.name_template.parse().unwrap_or_default();
        let provider = Provider::by_name(&config.tls_provider).unwrap_or_default();
        Ok(Self {
            node: config.node_id,
            hosts: Vec::from_iter(config.advertise_address.as_ref().and_then(HostName::of)),
            tls_dir: config.tls_dir.unwrap_or_default(),
            ca_key: args.ca_key,
            template,
            provider,
            life: Duration::from_hours(args.days * 24),
        })
    }

    /// Renews the certificate whenever it is due, until a request to stop.
    ///
    /// A failure does not end the loop, because a pod with an ended container is unready, although its node still serves.
    async fn watch(&self) -> Result<(), Failure> {
        let mut stop = Stop::listen()?;
        let node_id = self.node;
        let mut reported = None;
        loop {
            let outcome = self.renew_if_due().map(|checked| checked.validity.not_after);
            if reported.as_ref() != Some(&outcome) {
                match &outcome {
                    Ok(end) => info!(
                        node_id,
                        until = date_text(end.as_secs()),
                        "the certificate is valid"
                    ),
                    Err(failure) => warn!(
                        node_id,
                        code = failure.code(),
                        error = failure.message(),
                        "cannot renew the certificate; trying again"
                    ),
                }
            }
            reported = Some(outcome);
            tokio::select! {
                biased;
                _ = stop.requested() => return Ok(()),
                () = sleep(RELOAD_INTERVAL) => {}
            }
        }
    }

    /// Creates the certificate if it is missing, and renews it if it is due. The node's private key stays the same.
    fn renew_if_due(&self) -> Result<Checked, Failure> {
        let is_new = create_own(
            &self.tls_dir,
            &self.ca_key,
            self.node,
            &self.template,
            self.life,
            &self.hosts,
        )?;
        let identity = self.load()?;
        // Loaded before it is needed, so that a wrong key shows while the certificate still has time left.
        let authority = identity.authority(&self.ca_key)?;
        let validity = identity.validity();
        if !self.is_due(validity) {
            return Ok(Checked { is_new, validity });
        }
        let renewed = authority.with_template(self.template.clone()).sign_request(
            &identity.request()?,
            identity.name().clone(),
            Validity::from_now(self.life),
        )?;
        IdentityWatch::from(identity).install(&renewed)?;
        // `install` only logs a failed write, because a running node can use the certificate from memory.
        let validity = self.load()?.validity();
        if self.is_due(validity) {
            let cause = format!("cannot write {}", self.tls_dir.join(CERT_FILE).display());
            let remedy = "check the directory and the free space";
            return Err(Failure::new(codes::FILE_NOT_WRITTEN, cause).with_remedy(remedy));
        }
        Ok(Checked {
            is_new: true,
            validity,
        })
    }

    /// Loads the stored identity, which may have expired. Only the configured node is accepted, so that the content of
    /// the directory cannot choose the name that the authority signs.
    fn load(&self) -> Result<NodeIdentity, Failure> {
        let identity = NodeIdentity::load_for_renewal(&self.tls_dir, &self.template, &self.provider)?;
        if !identity.name().subject.is_member() || identity.node() != self.node {
            return Err(Failure::from(StartError::NodeIdMismatch {
                tls_dir: self.tls_dir.clone(),
                certificate: identity.node(),
                configured: self.node,
            }));
        }
        Ok(identity)
    }

    /// Half of the default lifetime is 15 days, so the renewal comes before `status` notes the expiry at 14 days.
    fn is_due(&self, validity: Validity) -> bool {
        let now = Duration::from_millis(unix_ms());
        validity.not_after.saturating_sub(now) < self.life / 2
    }
}
