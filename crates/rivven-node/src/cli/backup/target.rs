//! [`Target`]: the node into which a backup of keys is restored.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use rivven_cluster::{
    ClusterConfig,
    identity::{CA_FILE, date_text},
    offline::{self, BackupReport, BackupSignature, OfflineError, Refounding, RestoreMode, Restored},
    raft::storage::PartialDir,
};
use tokio::time::{sleep, timeout};

use super::proof::ProofArgs;
use crate::cli::{
    args::{RunArgs, origin::OriginArgs},
    data_dir::{
        owner::Handover,
        staged::{self, Staging},
    },
    failure::Failure,
    output::{Output, shown},
    run::{config, log},
    runtime::block_on,
};

/// Time that a running node gets to stop, and to take a restore over.
const TAKEOVER_TIME: Duration = Duration::from_mins(2);
const TAKEOVER_POLL: Duration = Duration::from_millis(100);

pub(crate) struct Target {
    config: ClusterConfig,
    /// Whether certificates of another cluster are an error, and no request for a new cluster.
    must_keep_certificates: bool,
}

/// Backup of keys that suits a [`Target`].
pub(crate) struct Checked {
    file: PathBuf,
    /// Whether the restored cluster replaces the lost one, whose certificates the node has.
    is_in_place: bool,
    /// Authority that has signed the backup.
    pub(super) origin: OriginArgs,
    pub(super) report: BackupReport,
}

/// Function that adds files to the directory of a restored node, before that node can start.
pub(super) type AddFiles<'a> = &'a dyn Fn(&Path, &Restored) -> Result<(), Failure>;

impl Target {
    pub(crate) fn load(
        config: PathBuf,
        tls_dir: Option<PathBuf>,
        data_dir: Option<PathBuf>,
        must_keep_certificates: bool,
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
            must_keep_certificates,
        })
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.config.data_dir.clone().unwrap_or_default()
    }

    /// Whether the node can read `dir`, whatever confines it: the directory lies below its `backup.dir`, and belongs to it.
    pub(super) fn reads(&self, dir: &Path) -> bool {
        let own = self
            .config
            .backup
            .dir
            .as_ref()
            .and_then(|own| own.canonicalize().ok());
        let is_below = own
            .zip(dir.canonicalize().ok())
            .is_some_and(|(own, dir)| dir.starts_with(own));
        is_below && Handover::before_restore(&self.config).is_of_service(dir)
    }

    /// Checks whatever would stop [`Self::restore`], and finds out from the certificates whether it makes a new cluster.
    pub(super) fn check(&self, file: &Path, proof: &ProofArgs) -> Result<Checked, Failure> {
        let mut config = self.config.clone();
        if !self.is_empty() {
            Staging::check(&self.data_dir())?;
            config.data_dir = Some(self.data_dir().join("never-created.partial"));
        }
        let check = |is_in_place: bool, origin: OriginArgs| {
            let report = offline::check_restore(&config, file, mode(is_in_place, &origin))?;
            Ok::<_, OfflineError>(Checked {
                file: file.to_owned(),
                is_in_place,
                origin,
                report,
            })
        };
        match check(true, proof.or_authority(self.own_authority())) {
            Err(OfflineError::OtherCluster { .. }) if !self.must_keep_certificates => {
                Ok(check(false, proof.for_new_cluster()?)?)
            }
            checked => Ok(checked?),
        }
    }

    fn is_empty(&self) -> bool {
        PartialDir::check(&self.data_dir()).is_ok()
    }

    /// Directory with the node's `ca.pem`. An issuer that has lost its certificates finds it beside the authority's key.
    fn own_authority(&self) -> PathBuf {
        let tls_dir = self.config.tls_dir.clone().unwrap_or_default();
        let of_issuer = self.config.tls.issuer.ca_key.as_deref().and_then(Path::parent);
        match of_issuer {
            Some(dir) if !tls_dir.join(CA_FILE).exists() => dir.to_owned(),
            Some(_) | None => tls_dir,
        }
    }

    /// Restores the keys, and tells how to start the nodes.
    pub(super) fn restore(
        &self,
        backup: &Checked,
        add_files: Option<AddFiles<'_>>,
        out: &mut Output,
    ) -> Result<(), Failure> {
        let handover = Handover::before_restore(&self.config);
        let restored = match add_files.is_none() && self.is_empty() {
            true => restore_into(self.config.clone(), backup).map(|restored| (restored, false)),
            false => self.restore_staged(backup, add_files, &handover),
        };
        // A restore that fails may have created a certificate.
        let given = handover.finish();
        let (restored, is_running) = restored?;
        let user = given?;
        let Refounding {
            cluster, last_index, ..
        } = &restored.refounding;
        let data_dir = self.data_dir();
        out.fields(serde_json::json!({
            "cluster_id": restored.cluster.to_string(),
            "earlier_cluster_id": cluster.to_string(),
            "last_index": last_index,
            "node_id": restored.node,
            "data_dir": data_dir.to_string_lossy(),
        }));
        out.line(format_args!(
            "restored everything up to entry {last_index} of cluster {cluster} to {}",
            shown(&data_dir)
        ));
        if let Some(user) = user {
            out.line(format_args!("the files belong to {user}"));
        }
        if let Some(warning) = origin_warning(restored.signature.as_ref()) {
            tracing::warn!("{warning}");
        }
        let first = match is_running {
            true => format!("node {} has restarted with the restored data", restored.node),
            false => format!("start node {} with this configuration", restored.node),
        };
        match backup.is_in_place {
            true => advise_in_place(&restored, &first, out),
            false => advise_new_cluster(&restored, &first, out),
        }
        Ok(())
    }

    /// Also returns whether a running node has taken the restore over.
    fn restore_staged(
        &self,
        backup: &Checked,
        add_files: Option<AddFiles<'_>>,
        handover: &Handover,
    ) -> Result<(Restored, bool), Failure> {
        let data_dir = self.data_dir();
        let staging = Staging::begin(&data_dir)?;
        let mut config = self.config.clone();
        config.data_dir = Some(staging.path());
        let restored = restore_into(config, backup)?;
        if let Some(add_files) = add_files {
            add_files(&staging.path(), &restored)?;
        }
        handover.give_now(&staging.path())?;
        let is_running = staging.commit()?;
        block_on(async {
            let taken = async {
                while staged::is_offered(&data_dir) {
                    sleep(TAKEOVER_POLL).await;
                }
            };
            timeout(TAKEOVER_TIME, taken)
                .await
                .map_err(|_| staged::not_taken_over(&data_dir))
        })?;
        Ok((restored, is_running))
    }
}

fn mode(is_in_place: bool, origin: &OriginArgs) -> RestoreMode<'_> {
    match is_in_place {
        true => RestoreMode::InPlace {
            ca: origin.ca.as_deref(),
        },
        false => RestoreMode::NewCluster(origin.signer()),
    }
}

fn restore_into(config: ClusterConfig, backup: &Checked) -> Result<Restored, Failure> {
    let mode = mode(backup.is_in_place, &backup.origin);
    block_on(async { Ok(offline::restore(config, &backup.file, mode).await?) })
}

fn advise_new_cluster(restored: &Restored, first: &str, out: &mut Output) {
    out.line(format_args!(
        "this is a NEW cluster, {}, with a certificate authority of its own: certificates, join tokens and data \
         directories of the old one are of no use here",
        restored.cluster
    ));
    out.line(format_args!(
        "{first}; others join it with empty data directories and certificates of the new authority. Keep their former \
         directories, which have their records"
    ));
}

fn advise_in_place(restored: &Restored, first: &str, out: &mut Output) {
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
        "{first}; others join it with empty data directories. Run `rivven-node reset` on any that still has its old one. Then \
         restart the clients that have used the lost cluster"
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
