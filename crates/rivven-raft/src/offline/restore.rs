//! Creation of a new group from a backup.

use std::{
    io::{self, Read as _},
    path::Path,
};

use futures_util::{FutureExt, future::BoxFuture};
use openraft::storage::RaftLogStorage;
use rivven_raft_client::{
    Refounding, RefoundingCause, StateMachine,
    system::{Features, Levels, System},
};
use rivven_raft_store::{LogOptions, NodeDir, RedbLogStore, SnapshotError, WriterMode};
use rivven_types::PeerAddr;

use super::{
    OfflineError, SoleMember, Trust, append_refounding,
    report::{BackupReport, OpenBackup, open},
    voters,
};
use crate::{
    backup::attachments,
    state::erased::{MachineType, decoded::Decoded},
    types::{self, TypeConfig, codec::LogCodec},
};

/// Settings of the first node of the new group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreAs {
    /// Address of the node.
    pub addr: PeerAddr,
    /// Levels of the application's features that this program supports, as passed to
    /// [`RaftBuilder::feature`](crate::RaftBuilder::feature).
    pub features: Levels,
    /// Current time in milliseconds since 1970, for the record of the restore. Ids and fencing tokens continue by it.
    pub at_ms: u64,
    /// Whether the new group takes the place of the backup's own cluster, under its id. You must then keep the old
    /// members from serving beside it, as `rivven-cluster` does with its foundings.
    pub in_place: bool,
}

/// Creates a new group of one node in `dir` from a backup.
///
/// The replicated state is restored completely: the application's state, sessions and feature levels. The members
/// are not: the node leads alone, the data directories of the old group are excluded, and other nodes join as
/// usual. Numbers used as names or fencing tokens [continue higher](crate::ApplyCtx::after_refounding), and removed ids
/// stay blocked, for which level 10 of the feature `rivven` is finalised. The backup is
/// first decoded as a state of `S` to check it. Blocks, and holds one state in memory.
///
/// Pass the directory of a [`PartialDir`](crate::storage::PartialDir), and finish it after success. An interrupted restore
/// then leaves no directory that a node could be started with.
///
/// # Errors
/// The backup is damaged, has no signer that `trust` accepts, or cannot be decoded by this release. It belongs to the
/// cluster of `dir`, and the restore is not [in place](RestoreAs::in_place). The disk has failed.
/// The directory must not be used then.
pub async fn restore_backup<S: StateMachine>(
    file: &Path,
    trust: &Trust,
    dir: &NodeDir,
    founder: RestoreAs,
) -> Result<Refounding, OfflineError> {
    restore(MachineType::of::<S>(), file, trust, dir, founder).await
}

fn restore<'a>(
    machine_type: MachineType,
    file: &'a Path,
    trust: &'a Trust,
    dir: &'a NodeDir,
    founder: RestoreAs,
) -> BoxFuture<'a, Result<Refounding, OfflineError>> {
    async move {
        let cause = match founder.in_place {
            true => RefoundingCause::RestoredInPlace,
            false => RefoundingCause::Restored,
        };
        let OpenBackup {
            file: backup,
            report,
            state_len,
        } = open(file, trust)?;
        if report.cluster == dir.cluster() && !founder.in_place {
            return Err(OfflineError::SameCluster {
                path: file.to_path_buf(),
                cluster: report.cluster,
            });
        }
        // Checks that this release and the application can decode the state.
        let features = Features::supporting(founder.features);
        // The signature follows the state, and is no part of it.
        let state =
            |data_dir| attachments::split(backup.content().take(state_len.unwrap_or(u64::MAX)), data_dir);
        let tried = state(None).map_err(|error| error.to_string());
        let tried = tried.and_then(|(_, mut state)| Decoded::read(machine_type, features, &mut state));
        tried.map_err(|cause| OfflineError::BackupNotUnderstood {
            path: file.to_path_buf(),
            cause,
        })?;
        let meta = backup.meta().clone();
        let record = Refounding::new(
            cause,
            founder.at_ms,
            dir.node(),
            dir.instance(),
            report.cluster,
            voters(&meta.last_membership).into_iter().collect(),
            report.last.term,
            report.last.index,
        );
        let sole = SoleMember {
            node: dir.node(),
            instance: dir.instance(),
            addr: founder.addr,
        };
        // The log is created first: a directory with a snapshot but no log counts as one that has lost its log.
        let options = LogOptions {
            writer: WriterMode::Inline,
            ..LogOptions::default()
        };
        let mut log: RedbLogStore<TypeConfig, LogCodec> = dir.open_log(options)?;
        let snapshots = dir.open_snapshots::<TypeConfig, LogCodec>()?;
        snapshots.write(&meta, |out| {
            io::copy(&mut state(Some(dir.path()))?.1, out).map(drop)
        })?;
        let last = types::log_id(report.last.term, report.last.index);
        let appended = async {
            log.purge(last).await?;
            append_refounding(&mut log, (last, 0), sole, &meta.last_membership, record.clone()).await
        };
        appended.await.map_err(|source| SnapshotError::Io {
            path: dir.log_path(),
            source,
        })?;
        Ok(record)
    }
    .boxed()
}

/// Verifies a backup, and decodes its state. Blocks.
///
/// # Errors
/// The backup is damaged, or cannot be decoded by this release.
pub fn read_backup<S: StateMachine>(file: &Path) -> Result<(BackupReport, S::Snapshot), OfflineError> {
    let backup = open(file, &Trust::AnySigner)?;
    let decode = || {
        let content = backup.file.content().take(backup.state_len.unwrap_or(u64::MAX));
        let (_, mut state) = attachments::split(content, None)?;
        System::decode(Features::accepting_any(), &mut state)?;
        S::decode_snapshot(&mut state)
    };
    let state = decode().map_err(|error| OfflineError::BackupNotUnderstood {
        path: file.to_path_buf(),
        cause: error.to_string(),
    })?;
    Ok((backup.report, state))
}
