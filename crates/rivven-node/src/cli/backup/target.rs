//! [`Target`]: the node into which a backup of keys is restored.

use std::path::{Path, PathBuf};

use rivven_cluster::{
    ClusterConfig,
    identity::date_text,
    offline::{self, BackupReport, BackupSignature, OfflineError, Refounding, RestoreMode, Restored},
};

use crate::cli::{
    args::{RunArgs, origin::OriginArgs},
    data_dir::owner::Handover,
    failure::Failure,
    output::{Output, shown},
    run::{config, log},
    runtime::block_on,
};

pub(crate) struct Target {
    config: ClusterConfig,
    keeps_certificates: bool,
}

impl Target {
    pub(crate) fn load(
        config: PathBuf,
        tls_dir: Option<PathBuf>,
        data_dir: Option<PathBuf>,
        keeps_certificates: bool,
    ) -> Result<Self, Failure> {
        log::start_for_command()?;
        let config = config::load(&RunArgs {
            config: Some(config),
            tls_dir,
            data_dir,
            ..RunArgs::default()
        })?;
        Ok(Self {
            config: config.effective(),
            keeps_certificates,
        })
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.config.data_dir.clone().unwrap_or_default()
    }

    /// Checks whatever would stop [`Self::restore`].
    pub(crate) fn check(&self, file: &Path, origin: &OriginArgs) -> Result<BackupReport, OfflineError> {
        offline::check_restore(&self.config, file, self.mode(origin))
    }

    fn mode<'a>(&self, origin: &'a OriginArgs) -> RestoreMode<'a> {
        match self.keeps_certificates {
            true => RestoreMode::InPlace {
                ca: origin.ca.as_deref(),
            },
            false => RestoreMode::NewCluster(origin.signer()),
        }
    }

    /// Restores the keys, and tells how to start the nodes.
    pub(crate) fn restore(&self, file: &Path, origin: &OriginArgs, out: &mut Output) -> Result<(), Failure> {
        let handover = Handover::before_restore(&self.config);
        let config = self.config.clone();
        let restored = block_on(async { Ok(offline::restore(config, file, self.mode(origin)).await?) });
        // A restore that fails may have created a certificate.
        let given = handover.finish();
        let restored = restored?;
        let user = given?;
        let Refounding {
            cluster, last_index, ..
        } = &restored.refounding;
        out.fields(serde_json::json!({
            "cluster_id": restored.cluster.to_string(),
            "earlier_cluster_id": cluster.to_string(),
            "last_index": last_index,
            "node_id": restored.node,
            "data_dir": restored.data_dir.to_string_lossy(),
        }));
        out.line(format_args!(
            "restored everything up to entry {last_index} of cluster {cluster} to {}",
            shown(&restored.data_dir)
        ));
        if let Some(user) = user {
            out.line(format_args!("the files belong to {user}"));
        }
        if let Some(warning) = origin_warning(restored.signature.as_ref()) {
            tracing::warn!("{warning}");
        }
        match self.keeps_certificates {
            true => advise_in_place(&restored, out),
            false => advise_new_cluster(&restored, out),
        }
        Ok(())
    }
}

fn advise_new_cluster(restored: &Restored, out: &mut Output) {
    out.line(format_args!(
        "this is a NEW cluster, {}, with a certificate authority of its own: certificates, join tokens and data \
         directories of the old one are of no use here",
        restored.cluster
    ));
    out.line(format_args!(
        "start node {} with this configuration; others join it with empty data directories and certificates of the \
         new authority. Keep their former directories, which have their records",
        restored.node
    ));
}

fn advise_in_place(restored: &Restored, out: &mut Output) {
    let date = restored
        .signature
        .as_ref()
        .map_or_else(String::new, |signature| date_text(signature.at_s));
    out.line(format_args!(
        "all certificates and API tokens of the backup stay valid. Revocations may be missing: any certificate or token that \
         was revoked after {date}, and any node that was removed since, is accepted again. Repeat the actions \
         `certificate.revoke`, `token.revoke` and `member.remove` that the audit logs have after that time"
    ));
    out.line(format_args!(
        "start node {} with this configuration; others join it with empty data directories. Run `rivven-node reset` on any \
         that still has its old one. Then restart the clients that have used the lost cluster",
        restored.node
    ));
}

/// Reason why the author of a backup is not proven; `None` if it is.
pub(crate) fn origin_warning(signature: Option<&BackupSignature>) -> Option<&'static str> {
    match signature {
        None => Some(
            "the backup has no signature, so nothing proves who wrote it; trust its \
             content only as far as everybody who could write to the file",
        ),
        Some(signature) if !signature.is_trusted => Some(
            "nobody checked whose signature the backup has; to check it, give --ca with the ca.pem of the cluster that \
             it is from",
        ),
        Some(signature) if signature.is_by_earlier_authority => Some(EARLIER_AUTHORITY),
        Some(_) => None,
    }
}

/// Warning about a signature under an authority that was replaced.
pub(super) const EARLIER_AUTHORITY: &str = "the authority that certified the node that signed it was replaced since; if its key was \
                                 stolen, the thief can have written the backup: then delete ca-old.pem, and such backups are \
                                 refused";
