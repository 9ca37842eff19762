//! Operations on a stopped node: verifying and restoring a backup, and recovering from a lost quorum.
//!
//! A restore and a recovery both write entries to the log in one transaction: a membership with a single voter, and a
//! command that records this in the replicated state and excludes all other members. They are marked as
//! committed without a quorum. The term is raised by [`TERM_GAP`], so that no entry and no fencing token of the
//! abandoned history exists in the new one too.

mod log;
pub(super) mod recover;
mod report;
pub(crate) mod restore;
#[cfg(feature = "signed-backups")]
mod signature;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
};

use openraft::{
    EntryPayload,
    storage::{RaftLogStorage, RaftLogStorageExt},
};
use rivven_raft_client::{Refounding, system::SystemCommand};
use rivven_raft_store::{NodeDirError, SnapshotError, StoreError};
use rivven_types::{ClusterId, InstanceId, NodeId, PeerAddr, codes, explain};

use crate::types::{
    LogEntry, LogId, Member, Membership, StoredMembership, TypeConfig, log_id, term_of, vote,
};

pub use self::{
    log::{DirCheck, LogCheck, check_dir, verify_log},
    recover::{RecoveryPlan, plan_recovery, recover},
    report::{BackupReport, LogPosition, MemberEntry, verify_backup},
    restore::{RestoreAs, restore_backup},
};

/// Increase of the term. A group cannot have elected this many leaders without the surviving node's knowledge.
///
/// Small enough for many refoundings: a node without gossip keys rejects a key ring whose version, which starts
/// with the term, is above 2^20.
const TERM_GAP: u64 = 1 << 14;

/// Remedy for a damaged log that other voters can refill.
const START_TO_REFILL: &str =
    "start the node: it sets the log aside, keeps what is readable, and gets the rest from the leader";

/// Error of an offline operation. Nothing was changed unless a variant says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OfflineError {
    /// The backup cannot be read. Check the path and its permissions.
    BackupUnreadable {
        /// Path of the backup.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The backup is damaged or incomplete. Use another copy of it, or an older one.
    BackupDamaged {
        /// Path of the backup.
        path: PathBuf,
        /// Description of the damage.
        detail: String,
    },
    /// The backup is compressed. Decompress it.
    #[non_exhaustive]
    BackupCompressed {
        /// Path of the backup.
        path: PathBuf,
        /// Name of the program that reads the format.
        program: &'static str,
    },
    /// The signature of the backup does not prove that a node of its cluster wrote it. Use another copy, or the
    /// `ca.pem` of that cluster.
    #[cfg(feature = "signed-backups")]
    BackupNotAuthentic {
        /// Path of the backup.
        path: PathBuf,
        /// Reason why the signature proves nothing.
        cause: rivven_transport_pki::identity::SignatureError,
    },
    /// The backup has no signature, so nobody knows who wrote it. Use a signed one, or accept the risk.
    BackupNotSigned {
        /// Path of the backup.
        path: PathBuf,
    },
    /// The backup is intact, but this release cannot decode its state. Use the release that made it, or a newer
    /// one.
    BackupNotUnderstood {
        /// Path of the backup.
        path: PathBuf,
        /// Error of the decoder.
        cause: String,
    },
    /// The backup belongs to the cluster that it is to be restored as. Create a new cluster with its own
    /// certificates, restore the lost one in place, or recover the existing one.
    SameCluster {
        /// Path of the backup.
        path: PathBuf,
        /// Id of the cluster.
        cluster: ClusterId,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Dir(#[from] NodeDirError),
    /// A snapshot in the data directory cannot be read or written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The log in the data directory cannot be read or written.
    #[error(transparent)]
    Log(#[from] StoreError),
    /// The log is damaged, and other voters can refill it. Start the node.
    LogRefillable {
        /// Code of the damage.
        code: &'static str,
        /// Description of the damage.
        cause: String,
    },
    /// The log is damaged from its beginning, and there is no snapshot. Restore a backup.
    NothingReadable {
        /// Path of the data directory.
        path: PathBuf,
    },
    /// The snapshots of the data directory do not reach up to its log, so the state is incomplete. Recover another
    /// surviving node, or restore a backup.
    NoState {
        /// Path of the data directory.
        path: PathBuf,
        /// Last entry that is neither in the log nor in a snapshot.
        purged: u64,
    },
    /// The node's log does not contain it as a member: it never joined, or was removed.
    NoMember {
        /// Id of the node.
        node: NodeId,
    },
    /// The node is already the only voter, so it has a quorum. Start it.
    NotNeeded {
        /// Id of the node.
        node: NodeId,
    },
}

explain! {
    impl OfflineError -> &'static str {
        Self::BackupUnreadable { path, source } =>
            BACKUP_UNREADABLE("cannot read the backup {}: {source}", path.display())
            remedy("check the path, its permissions and the disk"),
        Self::BackupDamaged { path, detail } =>
            BACKUP_DAMAGED("the backup {} is damaged: {detail}", path.display())
            remedy("use another copy of it, or an older backup"),
        Self::BackupCompressed { path, program } =>
            BACKUP_COMPRESSED("the backup {} is compressed with {program}", path.display())
            remedy("decompress it, or pipe it in: `{program} -dc FILE | rivven-node backup verify -`"),
        #[cfg(feature = "signed-backups")]
        Self::BackupNotAuthentic { path, cause } =>
            BACKUP_NOT_AUTHENTIC("the backup {} is not authentic: {cause}", path.display())
            remedy("use another copy of it, or the ca.pem of the cluster that it is from"),
        Self::BackupNotSigned { path } => BACKUP_NOT_SIGNED(
                "the backup {} has no signature: it was written without one, or somebody removed it",
                path.display(),
            )
            remedy(
                "use another copy, or restore it with `--any-signer` if you trust everybody who could write \
                 to it",
            ),
        Self::BackupNotUnderstood { path, cause } => BACKUP_NOT_UNDERSTOOD(
                "the backup {} is intact, but this release cannot restore it: {cause}",
                path.display(),
            )
            remedy("use the release that made it, or a newer one"),
        Self::SameCluster { path, cluster } => RESTORE_SAME_CLUSTER(
                "the backup {} is of cluster {cluster}, and so are these certificates: restore \
                 in place if that cluster is lost, or make certificates for a new one with \
                 `rivven-node cert init`",
                path.display(),
            ),
        Self::Dir(error) => from(error),
        Self::Snapshot(error) => from(error),
        Self::Log(error) => from(error),
        Self::LogRefillable { code, cause } if *code == codes::LOG_MISSING =>
            LOG_MISSING("{cause}") remedy("{START_TO_REFILL}"),
        Self::LogRefillable { code, cause } if *code == codes::LOG_OTHER_FORMAT =>
            LOG_OTHER_FORMAT("{cause}") remedy("{START_TO_REFILL}"),
        Self::LogRefillable { cause, .. } => LOG_DAMAGED("{cause}") remedy("{START_TO_REFILL}"),
        Self::NothingReadable { path } => RECOVER_NO_STATE(
                "no entry of the damaged log in {} is readable, and there is no snapshot",
                path.display(),
            )
            remedy("restore a backup"),
        Self::NoState { path, purged } => RECOVER_NO_STATE(
                "no whole snapshot in {} reaches its log, which begins behind entry {purged}",
                path.display(),
            )
            remedy("recover another survivor, or restore a backup"),
        Self::NoMember { node } => RECOVER_NO_MEMBER(
                "node {node} is not a member according to its own log, so it has none of the cluster's \
                 data",
            )
            remedy("use the data directory of a surviving member, or restore a backup"),
        Self::NotNeeded { node } =>
            RECOVER_NOT_NEEDED("node {node} is the only voter according to its own log, so it has a quorum")
            remedy("start it"),
    }
}

/// Voters of a membership; during a change, the voters of both configurations.
fn voters(stored: &StoredMembership) -> BTreeSet<NodeId> {
    stored.membership().voter_ids().collect()
}

/// The node that continues as the only member.
struct SoleMember {
    node: NodeId,
    instance: InstanceId,
    addr: PeerAddr,
}

/// Appends the entries that found the group again after `last`, as committed, in one transaction.
async fn append_refounding<L: RaftLogStorage<TypeConfig>>(
    log: &mut L,
    (last, voted_term): (LogId, u64),
    sole: SoleMember,
    before: &StoredMembership,
    record: Refounding,
) -> io::Result<()> {
    let term = term_of(&last).max(voted_term).saturating_add(TERM_GAP);
    let lost = before.membership().nodes();
    let lost: BTreeMap<NodeId, Option<InstanceId>> = lost
        .filter(|(node, member)| {
            **node != sole.node || member.instance.is_some_and(|disk| disk != sole.instance)
        })
        .map(|(node, member)| (*node, member.instance))
        .collect();
    let member = Member {
        addr: sole.addr.clone(),
        instance: Some(sole.instance),
    };
    let configs = vec![BTreeSet::from([sole.node])];
    let membership =
        Membership::new(configs, BTreeMap::from([(sole.node, member)])).map_err(io::Error::other)?;
    let mut payloads = vec![EntryPayload::Membership(membership)];
    for command in SystemCommand::of_refounding(record, sole.addr, lost) {
        payloads.push(EntryPayload::Normal(command.to_log().map_err(io::Error::other)?));
    }
    let entry = |(behind, payload)| LogEntry {
        log_id: log_id(term, last.index.saturating_add(behind)),
        payload,
    };
    let entries: Vec<LogEntry> = (1..).zip(payloads).map(entry).collect();
    log.save_vote(&vote(term, sole.node, false)).await?;
    // The store writes the committed id together with the next entries, so either all of it is stored or nothing.
    let committed = log.read_committed().await?;
    log.save_committed(entries.last().map(|entry| entry.log_id))
        .await?;
    if let Err(error) = log.blocking_append(entries).await {
        log.save_committed(committed).await?;
        return Err(io::Error::other(error));
    }
    Ok(())
}

/// Signers whose backups are accepted. A signature that a backup has must match its content in any case.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Trust {
    /// Only a node of the backup's cluster: one of these authorities has issued the certificate that the backup is
    /// signed with.
    #[cfg(feature = "signed-backups")]
    Authorities(rivven_transport_pki::identity::Authorities),
    /// Any signer, or none. Anyone who could write to the file can have forged the backup.
    AnySigner,
}

/// Signature of a backup. It matches the content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSignature {
    /// URI in the certificate of the node that wrote the backup, such as `rivven://<cluster>/node/1`.
    pub signer: String,
    /// Time of the signature in seconds since 1 January 1970, by that node's clock.
    pub at_s: u64,
    /// Whether the authority of the cluster vouches for the signer. Without an authority to check with, anybody could
    /// have written the backup in that name.
    pub is_trusted: bool,
    /// Whether only an authority vouches for the signer that was replaced since. If its key was stolen, the thief could
    /// have written the backup.
    pub is_by_earlier_authority: bool,
}
