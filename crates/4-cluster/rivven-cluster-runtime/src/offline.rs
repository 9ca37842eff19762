//! Offline operations on the files of a stopped node: verifying and restoring backups, and recovery from a lost quorum.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use rivven_cluster_config::{ClusterConfig, settings::AuditConfig, validate::CheckedConfig};
use rivven_cluster_metadata::machine::ClusterState;
use rivven_raft::{
    NodeDir,
    keys::KvStore,
    recovery::{BackupReport, BackupSignature, DirCheck, RecoveryPlan, Refounding, Trust},
    storage::PartialDir,
};
use rivven_transport::{
    LocalIdentity, Provider,
    identity::{Authorities, CERT_FILE, NodeIdentity},
    random_bytes,
};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{ClusterId, Explain as _, InstanceId, NodeId, PeerAddr, explain};

use crate::{
    AuditLog, StartError,
    audit::actions,
    certificates,
    founding::{
        Founder, Founding, FoundingId,
        file::{self, FOUNDING_FILE},
        permit::{ORDER_FILE, Permit},
        starts,
    },
};

/// Name of the file with the new founding of a recovery, until the log is changed.
const NEXT_FILE: &str = "founding.next.json";

/// Failure of an offline operation. Nothing was changed unless a variant says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OfflineError {
    /// The configuration, the certificates or the data directory is unusable.
    #[error(transparent)]
    Setup(#[from] StartError),
    /// The backup, the log or the snapshots are unusable.
    #[error(transparent)]
    Raft(#[from] rivven_raft::recovery::OfflineError),
    /// The authority to check a backup with cannot be read. Name the `ca.pem` of the cluster that the backup is from.
    NoAuthority {
        /// Reason why it cannot be read.
        cause: String,
    },
    /// The certificates are inside the data directory that is to be created. Move them elsewhere.
    TlsInside {
        /// TLS directory.
        path: PathBuf,
    },
    /// The certificates for a restore in place belong to another cluster than the backup.
    OtherCluster {
        /// Cluster of the backup.
        of_backup: ClusterId,
        /// Cluster of the certificates.
        of_certificates: ClusterId,
    },
}

explain! {
    impl OfflineError -> &'static str {
        Self::Setup(error) => from(error),
        Self::Raft(error) => from(error),
        Self::NoAuthority { cause } => BACKUP_AUTHORITY_UNUSABLE(
                "cannot read the authority that the backup is to be checked with: {cause}",
            )
            remedy(
                "give `--ca` with the ca.pem of the cluster that made the backup: it lies beside ca.key, \
                 and in the TLS directory of every node and operator",
            ),
        Self::TlsInside { path } => RESTORE_TLS_INSIDE(
                "the certificates are looked for in {}, inside the data directory that is to be made",
                path.display(),
            )
            remedy("name another place with `--tls-dir`, and copy them there afterwards"),
        Self::OtherCluster { of_backup, of_certificates } => RESTORE_OTHER_CLUSTER(
                "the backup is of cluster {of_backup}, and the certificates are of cluster \
                 {of_certificates}",
            )
            remedy(
                "give the node its earlier certificates, or leave out --keep-certificates to make a new \
                 cluster",
            ),
    }
}

impl From<rivven_raft::storage::NodeDirError> for OfflineError {
    fn from(error: rivven_raft::storage::NodeDirError) -> Self {
        Self::Raft(error.into())
    }
}

/// Result of restoring a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// Id of the new cluster.
    pub cluster: ClusterId,
    /// Id of its founder, from the given certificate.
    pub node: NodeId,
    /// Data directory of the founder.
    pub data_dir: PathBuf,
    /// Record of the restore in the replicated state.
    pub refounding: Refounding,
    /// Signature of the backup; `None` if it has none.
    pub signature: Option<BackupSignature>,
}

/// Result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// Record of the recovery in the replicated state.
    pub refounding: Refounding,
    /// Id of the node's new founding.
    pub founding: InstanceId,
}

/// Signer that a backup must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signer<'a> {
    /// A node of the backup's cluster. The path names the `ca.pem` of that cluster, or a directory that contains it.
    Authority(&'a Path),
    /// Anyone or nobody, for a backup that is unsigned or whose `ca.pem` is lost. Nothing proves who wrote it.
    Any,
}

/// Cluster that a restore creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreMode<'a> {
    /// New cluster, with certificates of its own.
    NewCluster(Signer<'a>),
    /// Replacement of the lost cluster, which keeps its id, so that all certificates and API tokens stay valid. That
    /// includes those that were revoked after the backup.
    ///
    /// The restored node has a new founding, so no node joins with its old data directory, and a client that has used
    /// the old cluster must restart. If the old cluster still runs, the smaller one of the two gives way.
    InPlace {
        /// As in [`Signer::Authority`]. Default: the authority in the node's TLS directory.
        ca: Option<&'a Path>,
    },
}

impl RestoreMode<'_> {
    const fn is_in_place(self) -> bool {
        matches!(self, Self::InPlace { .. })
    }
}

/// Node to [`recover`] from. The path of its data directory converts to this.
#[derive(Clone, Copy, Debug)]
pub struct RecoverOptions<'a> {
    /// Data directory of the node.
    pub data_dir: &'a Path,
    /// Configuration that describes the node's audit log. Without one, the recovery is recorded in `audit.log` in the
    /// data directory if that exists, otherwise in the log stream.
    pub config: Option<&'a ClusterConfig>,
}

impl<'a, P: AsRef<Path> + ?Sized> From<&'a P> for RecoverOptions<'a> {
    fn from(data_dir: &'a P) -> Self {
        Self {
            data_dir: data_dir.as_ref(),
            config: None,
        }
    }
}

/// Keys and topics in a backup.
#[derive(Debug)]
#[non_exhaustive]
pub struct BackupContent {
    /// Result of the verification.
    pub report: BackupReport,
    /// All keys, with their values.
    pub keys: KvStore,
    /// Names of the topics.
    pub topics: Vec<String>,
}

/// Verifies a backup like [`verify_backup`], and loads its keys into memory. Blocks.
///
/// # Errors
/// The backup is damaged, or this release cannot decode it.
pub fn read_backup(backup: &Path) -> Result<BackupContent, OfflineError> {
    let (report, (keys, partitions, ..)) = rivven_raft::internal::read_backup::<ClusterState>(backup)?;
    let topics = partitions.map().topics().map(|topic| topic.name.to_string());
    Ok(BackupContent {
        report,
        keys,
        topics: topics.collect(),
    })
}

/// Reads a whole backup, and verifies its checksums and that `signer` has signed it. Blocks.
///
/// # Errors
/// The backup is damaged, not signed, or signed by somebody else; or the authority is unusable.
pub fn verify_backup(backup: &Path, signer: Signer<'_>) -> Result<BackupReport, OfflineError> {
    let trust = trust(signer, &Provider::default())?;
    Ok(rivven_raft::recovery::verify_backup(backup, &trust)?)
}

fn trust(signer: Signer<'_>, provider: &Provider) -> Result<Trust, OfflineError> {
    match signer {
        Signer::Authority(ca) => authorities(ca, provider).map(Trust::Authorities),
        Signer::Any => Ok(Trust::AnySigner),
    }
}

fn authorities(ca: &Path, provider: &Provider) -> Result<Authorities, OfflineError> {
    Authorities::read(ca, provider).map_err(|error| {
        // The remedy of the error is for nodes, which need certificates of their own.
        let cause = error.explain().cause;
        OfflineError::NoAuthority { cause }
    })
}

/// Checks whatever would stop [`restore`]. Changes nothing. Blocks.
///
/// # Errors
/// As [`restore`].
pub fn check_restore(
    config: &ClusterConfig,
    backup: &Path,
    mode: RestoreMode<'_>,
) -> Result<BackupReport, OfflineError> {
    let config = CheckedConfig::of(config).map_err(StartError::from)?;
    PartialDir::check(&config.data_dir)?;
    // A restore creates the certificate of a node that has none and issues its own.
    let has_certificate = rivven_disk::exists(&config.tls_dir.join(CERT_FILE)).unwrap_or(true);
    let identity = (has_certificate || config.issuer.is_none()).then(|| load_identity(&config));
    let cluster = identity.transpose()?.map(|identity| identity.cluster());
    Ok(verify_for(&config, cluster, backup, mode)?.0)
}

fn load_identity(config: &CheckedConfig) -> Result<NodeIdentity, OfflineError> {
    if config.tls_dir.starts_with(&config.data_dir) {
        let path = config.tls_dir.clone();
        return Err(OfflineError::TlsInside { path });
    }
    Ok(certificates::load(config)?.0)
}

/// Verifies a backup for a restore with the certificates of `cluster`. Also returns the trust that it has met.
fn verify_for(
    config: &CheckedConfig,
    cluster: Option<ClusterId>,
    backup: &Path,
    mode: RestoreMode<'_>,
) -> Result<(BackupReport, Trust), OfflineError> {
    let is_in_place = mode.is_in_place();
    let signer = match mode {
        RestoreMode::NewCluster(signer) => signer,
        RestoreMode::InPlace { ca } => Signer::Authority(ca.unwrap_or(&config.tls_dir)),
    };
    let trust = trust(signer, &config.provider)?;
    let verified = rivven_raft::recovery::verify_backup(backup, &trust);
    let of_backup = match &verified {
        Ok(report) => report.cluster,
        // The certificates of another cluster are the more likely cause.
        Err(_) if is_in_place => verify_backup(backup, Signer::Any)?.cluster,
        Err(_) => return Ok((verified?, trust)),
    };
    match cluster {
        Some(of_certificates) if is_in_place && of_certificates != of_backup => {
            Err(OfflineError::OtherCluster {
                of_backup,
                of_certificates,
            })
        }
        Some(cluster) if !is_in_place && cluster == of_backup => {
            let path = backup.to_owned();
            Err(rivven_raft::recovery::OfflineError::SameCluster { path, cluster }.into())
        }
        Some(_) | None => Ok((verified?, trust)),
    }
}

/// Restores a backup as a cluster with one node, described by `config` and its certificates. Start that node
/// afterwards; it leads alone, and others join as usual.
///
/// The data directory must be absent or empty, and may be a mount point. No node starts with a part of the restored
/// files; repeat an interrupted restore. Nodes of the old cluster in the restored state are excluded by their data
/// directories, and the controller reassigns their partitions as if their disks were lost. Finalises feature level 10.
/// Blocks for about as long as reading and writing the backup twice takes.
///
/// # Errors
/// [`OfflineError`], also if the signature is missing or proves nothing, or if the certificates do not suit `mode`. No
/// files are left behind.
pub async fn restore(
    config: ClusterConfig,
    backup: &Path,
    mode: RestoreMode<'_>,
) -> Result<Restored, OfflineError> {
    let config = CheckedConfig::of(&config).map_err(StartError::from)?;
    let identity = load_identity(&config)?;
    let addr = address(&config);
    let cluster = identity.cluster();
    let node = identity.node();
    // Checked first, so that a bad backup is reported before any file is created.
    let (verified, trust) = verify_for(&config, Some(cluster), backup, mode)?;
    if verified
        .signature
        .as_ref()
        .is_some_and(|signature| signature.at_s > unix_ms() / 1_000)
    {
        tracing::warn!(
            "the backup is newer than the clock of this machine, by which fencing tokens continue; if the clock is \
             wrong, set it and restore again before the node starts"
        );
    }
    let random = random_bytes().map_err(StartError::from)?;
    let partial = PartialDir::create(&config.data_dir, cluster, node, random)?;
    let refounding = restore_into(partial.dir(), addr, backup, &trust, mode.is_in_place()).await?;
    let permit = Permit::open(local(partial.dir()), &config.data_dir, &config.tls_dir);
    partial.finish()?;
    permit.use_up();
    let file = backup.display().to_string();
    AuditLog::new(node, config.audit).record_command(actions::BACKUP_RESTORE, file);
    Ok(Restored {
        cluster,
        node,
        data_dir: config.data_dir,
        refounding,
        signature: verified.signature,
    })
}

async fn restore_into(
    dir: &NodeDir,
    addr: PeerAddr,
    backup: &Path,
    trust: &Trust,
    in_place: bool,
) -> Result<Refounding, OfflineError> {
    let founder = rivven_raft::recovery::RestoreAs {
        addr: addr.clone(),
        features: BTreeMap::new(),
        at_ms: unix_ms(),
        in_place,
    };
    let refounding =
        rivven_raft::recovery::restore_backup::<ClusterState>(backup, trust, dir, founder).await?;
    found(dir, FOUNDING_FILE, addr, None)?;
    Ok(refounding)
}

/// Orders the node in `data_dir` to found a new, empty cluster with the other founders, as `rivven-node found` does. The
/// node may be running. Nodes whose certificates come from `identity::write_cluster` need no order.
///
/// Call this once for a cluster, at the request of an operator. A program that calls it at every start founds a second
/// cluster when its volumes are missing. A node that has or finds a cluster discards the order. Blocks.
///
/// # Errors
/// The directory cannot be created or written.
pub fn order_founding(data_dir: &Path) -> Result<(), OfflineError> {
    let path = data_dir.join(ORDER_FILE);
    let written = rivven_disk::create_dir(data_dir).and_then(|()| rivven_disk::replace(&path, &[], 0o644));
    Ok(written.map_err(|cause| StartError::file(&path, cause))?)
}

/// Verifies everything that the node in `data_dir` reads on start: founding, log and newest snapshot. Changes nothing.
/// The node must not run. Blocks, for about a second per million log entries and 300 MB of snapshot.
///
/// # Errors
/// [`OfflineError`] names the damaged or missing part.
pub fn check(data_dir: &Path) -> Result<DirCheck, OfflineError> {
    let dir = NodeDir::open_existing(data_dir)?;
    file::read(&data_dir.join(FOUNDING_FILE), &local(&dir))?;
    Ok(rivven_raft::recovery::check_dir(&dir)?)
}

/// Plans a recovery of the node in `data_dir`. Changes nothing. Blocks.
///
/// # Errors
/// The recovery is impossible; [`OfflineError`] names the cause.
pub fn plan_recovery(data_dir: &Path) -> Result<RecoveryPlan, OfflineError> {
    let dir = NodeDir::open_existing(data_dir)?;
    plan(&dir)
}

/// Plan of a recovery, which needs a readable founding.
fn plan(dir: &NodeDir) -> Result<RecoveryPlan, OfflineError> {
    let founding = file::read(&dir.path().join(FOUNDING_FILE), &local(dir))?;
    // A node creates its log when it gets a founding, so this one has not lost it.
    if founding.is_none() && matches!(rivven_disk::exists(&dir.log_path()), Ok(false)) {
        return Err(rivven_raft::recovery::OfflineError::NoMember { node: dir.node() }.into());
    }
    Ok(rivven_raft::recovery::plan_recovery(dir)?)
}

/// Recovers a cluster that has **permanently** lost a majority of its voters: makes a stopped node its only
/// member. Data committed without this node is lost.
///
/// The node leads alone once it is started. Every other member is excluded by its data directory, and can rejoin with
/// an empty one; a member that returns with its old data gets the error `cluster-recovered`. Cluster id and
/// certificates stay the same. The recovery is recorded in the replicated state
/// (`Cluster::refoundings`), in `founding.json`, and in the log. An interruption before
/// the log is changed undoes the recovery; after that, the next start of the node completes it. Blocks.
///
/// # Errors
/// [`OfflineError`]; nothing was changed, except possibly after a disk error: then repeat the recovery.
pub async fn recover<'a>(node: impl Into<RecoverOptions<'a>>) -> Result<Recovered, OfflineError> {
    let RecoverOptions { data_dir, config } = node.into();
    let audit = config.map_or_else(|| AuditConfig::of_data_dir(data_dir), AuditConfig::of);
    let dir = NodeDir::open_existing(data_dir)?;
    finish_recovery(&dir)?;
    let plan = plan(&dir)?;
    let before = file::read(&data_dir.join(FOUNDING_FILE), &local(&dir))?;
    let own = plan.members.iter().find(|member| member.node == plan.node);
    let addr = own.map(|own| own.addr.clone());
    let addr = addr.ok_or(rivven_raft::recovery::OfflineError::NoMember { node: plan.node })?;
    // A recovered node must not keep the founding of the members that it gave up, and a node that is not recovered must
    // not change its founding. So the new founding is written before the log is changed, and takes effect after.
    let founding = found(&dir, NEXT_FILE, addr, before.as_ref())?;
    let refounding = rivven_raft::recovery::recover(&dir, unix_ms()).await?;
    finish_recovery(&dir)?;
    tracing::warn!(
        node_id = plan.node,
        founding_id = %founding,
        before = before.as_ref().map(|before| before.id.to_string()),
        "recovered the cluster with this node as its only member"
    );
    let cluster = refounding.cluster.to_string();
    AuditLog::new(plan.node, audit).record_command(actions::CLUSTER_RECOVER, cluster);
    Ok(Recovered {
        refounding,
        founding: founding.0,
    })
}

/// Prepares the founding of `dir` for a start.
///
/// # Errors
/// A disk error, or the log is unreadable; also if the log has lost its founding, and so could continue in any other.
pub fn prepare_founding(dir: &NodeDir) -> Result<(), StartError> {
    finish_recovery(dir)?;
    let path = dir.path().join(FOUNDING_FILE);
    if dir.has_log() && file::read(&path, &local(dir))?.is_none() {
        let cause = io::Error::other("it is missing beside a log, and so is its copy");
        return Err(StartError::file(&path, cause));
    }
    Ok(())
}

/// Completes a recovery that was interrupted after it changed the log; discards one that was interrupted earlier.
///
/// # Errors
/// A disk error, or the log is unreadable. Nothing was changed.
fn finish_recovery(dir: &NodeDir) -> Result<(), StartError> {
    let next = dir.path().join(NEXT_FILE);
    let path = dir.path().join(FOUNDING_FILE);
    let failed = |cause: io::Error| StartError::file(&next, cause);
    if !rivven_disk::exists(&next).map_err(failed)? {
        return Ok(());
    }
    let settled = match rivven_raft::recovery::plan_recovery(dir) {
        // This node is the only voter in the log, so the log was changed.
        Err(rivven_raft::recovery::OfflineError::NotNeeded { .. }) => {
            starts::reset(dir.path()).and_then(|()| file::rename(&next, &path))
        }
        Ok(_) => file::remove(&next),
        Err(error) => Err(io::Error::other(error)),
    };
    settled.map_err(failed)
}

/// Writes the founding of a restored or recovered node, which continues alone.
fn found(
    dir: &NodeDir,
    name: &str,
    addr: PeerAddr,
    before: Option<&Founding>,
) -> Result<FoundingId, StartError> {
    let id = FoundingId::at(unix_ms(), random_bytes()?);
    let founder = Founder {
        instance: dir.instance(),
        addr,
    };
    let founding = Founding::recovered(id, (dir.node(), founder), before);
    let path = dir.path().join(name);
    file::write(&path, &local(dir), &founding).map_err(|cause| StartError::file(&path, cause))?;
    Ok(id)
}

/// Identity of the node that starts in `dir`.
pub const fn local(dir: &NodeDir) -> LocalIdentity {
    LocalIdentity {
        cluster: dir.cluster(),
        node: dir.node(),
        instance: dir.instance(),
        boot_epoch: dir.boot_epoch(),
    }
}

/// Address of the restored node. Without a configured one, the node announces the one that its first peer observes.
fn address(config: &CheckedConfig) -> PeerAddr {
    let mut bound = config.bind_address;
    if bound.ip().is_unspecified() {
        bound.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
    }
    config.advertise_address.clone().unwrap_or_else(|| bound.into())
}
