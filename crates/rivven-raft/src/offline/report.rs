//! Verification of a backup, and a report of its content.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::File,
    io::Read as _,
    path::Path,
};

use rivven_raft_client::{
    Digest, Refounding,
    system::{Features, System},
};
use rivven_raft_store::{SnapshotError, SnapshotFile};
use rivven_types::{ClusterId, InstanceId, NodeId, PeerAddr};
use serde::{Deserialize, Serialize};

use super::{BackupSignature, OfflineError, TERM_GAP, Trust, voters};
use crate::{
    backup::attachments,
    types::{LogId, StoredMembership, TypeConfig, codec::LogCodec, term_of},
};

/// Position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// Term of the entry.
    pub term: u64,
    /// Index of the entry.
    pub index: u64,
}

impl LogPosition {
    pub(crate) fn of(id: &LogId) -> Self {
        Self {
            term: term_of(id),
            index: id.index,
        }
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of term {}", self.index, self.term)
    }
}

/// Member of a group, from the membership in a log or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberEntry {
    /// Id of the node.
    pub node: NodeId,
    /// Address of the node when it became a member.
    pub addr: PeerAddr,
    /// Data directory that the node is bound to, if it was known.
    pub instance: Option<InstanceId>,
    /// True if the node is a voter.
    pub votes: bool,
}

/// Members of a membership, ordered by node id.
pub(super) fn members(stored: &StoredMembership) -> Vec<MemberEntry> {
    let voters = voters(stored);
    let members = stored.membership().nodes().map(|(node, member)| MemberEntry {
        node: *node,
        addr: member.addr.clone(),
        instance: member.instance,
        votes: voters.contains(node),
    });
    members.collect()
}

/// Content of an intact backup: all its bytes were read and verified.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupReport {
    /// Size of the file in bytes.
    pub bytes: u64,
    /// CRC32C of the file.
    pub crc32c: u32,
    /// Cluster that the backup was made from.
    pub cluster: ClusterId,
    /// Last entry that the backup contains.
    pub last: LogPosition,
    /// Members of the group at that entry.
    pub members: Vec<MemberEntry>,
    /// Finalised feature levels. A release must support them to restore the backup.
    pub levels: BTreeMap<String, u32>,
    /// Number of open client sessions.
    pub sessions: usize,
    /// Log time in milliseconds.
    pub log_time_ms: u64,
    /// Digest of the entries applied up to `last` and their responses.
    pub digest: Option<Digest>,
    /// Earlier restores and recoveries of the group, newest first.
    pub refoundings: Vec<Refounding>,
    /// Signature of the node that wrote the backup; `None` if it has none.
    pub signature: Option<BackupSignature>,
    /// States of `rivven-state` in the backup, with the sizes of their images in bytes.
    pub states: BTreeMap<String, u64>,
    /// Other services with parts in the backup, and the size of these in bytes. `None` for a service whose parts the
    /// backup lacks; `rivven-state` then stands for all states.
    pub services: BTreeMap<String, Option<u64>>,
    /// Data directories of former members.
    fenced: BTreeSet<InstanceId>,
}

impl BackupReport {
    /// Whether this backup is of the same founding as `earlier`, or of one that was restored or recovered from it. A group
    /// remembers the data directories of its members, and no other founding has had any of them.
    #[must_use]
    pub fn descends_from(&self, earlier: &Self) -> bool {
        let is_member = |instance| {
            self.members
                .iter()
                .any(|member| member.instance == Some(instance))
        };
        let mut instances = earlier.members.iter().filter_map(|member| member.instance);
        instances.any(|instance| is_member(instance) || self.fenced.contains(&instance))
    }

    /// Whether a restore or a recovery before this backup has given up the log entry at `position`. An earlier backup that
    /// ends there has writes that this one lacks.
    #[must_use]
    pub fn has_given_up(&self, position: LogPosition) -> bool {
        self.refoundings.iter().any(|refounding| {
            let is_from_before = position.term < refounding.last_term.saturating_add(TERM_GAP);
            is_from_before && position.index > refounding.last_index
        })
    }
}

/// Verifies all checksums of a backup, and its signature. Changes nothing, needs no running node, and uses a few
/// hundred kilobytes of memory. Blocks.
///
/// Whether this release and the application can decode the state is only checked by a restore, before it creates
/// anything.
///
/// # Errors
/// The file cannot be read, is damaged, was written by a newer release, or has no signer that `trust` accepts.
pub fn verify_backup(file: &Path, trust: &Trust) -> Result<BackupReport, OfflineError> {
    open(file, trust).map(|backup| backup.report)
}

/// Verified backup.
pub(super) struct OpenBackup {
    pub(super) file: SnapshotFile<TypeConfig>,
    pub(super) report: BackupReport,
    /// Length of the state in bytes, if a signature follows it.
    pub(super) state_len: Option<u64>,
}

pub(super) fn open(path: &Path, trust: &Trust) -> Result<OpenBackup, OfflineError> {
    let file = SnapshotFile::open::<LogCodec>(path).map_err(|error| of_backup(error, path))?;
    let damaged = |detail: &str| OfflineError::BackupDamaged {
        path: path.to_path_buf(),
        detail: detail.to_owned(),
    };
    let decoded = attachments::split(file.content(), None)
        .and_then(|(states, mut state)| Ok((states, System::decode(Features::accepting_any(), &mut state)?)));
    let (mut states, system) = decoded.map_err(|error| OfflineError::BackupNotUnderstood {
        path: path.to_path_buf(),
        cause: error.to_string(),
    })?;
    let trailer = file.trailer().map_err(|source| OfflineError::BackupUnreadable {
        path: path.to_path_buf(),
        source,
    })?;
    let signature = cfg_select! {
        feature = "signed-backups" => super::signature::check_signature(&file, path, trailer.as_ref(), trust)?,
        _ => match trust {
            Trust::AnySigner => None,
        },
    };
    let meta = file.meta();
    let last = meta.last_log_id.as_ref();
    let last = last.ok_or_else(|| damaged("it contains no log entry"))?;
    let mut refoundings: Vec<Refounding> = system.refoundings.iter().cloned().collect();
    refoundings.reverse();
    let services = take_services(&mut states);
    let report = BackupReport {
        bytes: file.transfer_len(),
        crc32c: file.transfer().checksum,
        cluster: file.cluster(),
        last: LogPosition::of(last),
        members: members(&meta.last_membership),
        levels: system.features.finalized().clone(),
        sessions: system.sessions.lens().0,
        log_time_ms: system.log_time_ms,
        digest: system.chain.last(),
        refoundings,
        signature,
        states,
        services,
        fenced: system.members.fenced(),
    };
    Ok(OpenBackup {
        file,
        report,
        state_len: trailer.map(|trailer| trailer.content),
    })
}

/// Takes the parts of services out of the sizes of all attachments, and sums them up.
fn take_services(sizes: &mut BTreeMap<String, u64>) -> BTreeMap<String, Option<u64>> {
    let mut services = BTreeMap::<String, Option<u64>>::new();
    sizes.retain(|name, bytes| {
        let Some((service, part)) = attachments::service_part(name) else {
            return true;
        };
        let sum = services.entry(service.to_owned()).or_default();
        *sum = part.map(|_| sum.unwrap_or(0) + *bytes);
        false
    });
    services
}

/// Error of a snapshot file, converted to that of a backup.
fn of_backup(error: SnapshotError, path: &Path) -> OfflineError {
    let path = path.to_path_buf();
    match error {
        SnapshotError::Io { source, .. } => OfflineError::BackupUnreadable { path, source },
        SnapshotError::Damaged { detail, .. } => match compressor(&path) {
            Some(program) => OfflineError::BackupCompressed { path, program },
            None => OfflineError::BackupDamaged { path, detail },
        },
        other => OfflineError::Snapshot(other),
    }
}

/// Program that has compressed the file, by its first bytes.
fn compressor(path: &Path) -> Option<&'static str> {
    let mut start = [0; 4];
    File::open(path).ok()?.read_exact(&mut start).ok()?;
    match start {
        [0x1f, 0x8b, ..] => Some("gzip"),
        [0x28, 0xb5, 0x2f, 0xfd] => Some("zstd"),
        [0xfd, b'7', b'z', b'X'] => Some("xz"),
        [b'B', b'Z', b'h', _] => Some("bzip2"),
        _ => None,
    }
}
