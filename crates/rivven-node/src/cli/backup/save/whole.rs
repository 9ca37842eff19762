//! Saves all data of a cluster as a series in a directory.

use std::{
    fs::TryLockError,
    io::{self, Write as _},
    path::Path,
};

use rivven_admin::internal::ops;
use rivven_backup::{ArchiveError, Progress, Saved};
use rivven_cluster::{
    disk::{self, File},
    lifecycle::{BackupKind, BackupNote, BackupOutlook, BackupRun, BackupSeries, BackupVolume, SavedBackup},
    monitoring::{NodeHealth, unix_ms},
};
use rivven_types::{codes, internal::size};
use serde_json::json;

use super::{args::SaveArgs, estimate, keys, records};
use crate::{
    cli::{
        args::ChangeArgs,
        backup::records::common::{Session, with_progress},
        failure::Failure,
        kv::connection::ConnectArgs,
        output::{Output, remark, shown},
    },
    client::SnapshotStream,
};

/// Backups are not encrypted, so only the owner may read them.
const MODE: u32 = 0o600;

/// Results of the two steps. The second is `None` if no node stores records.
struct Results {
    keys: Result<(SavedBackup, BackupRun), Failure>,
    records: Option<Result<Saved, Failure>>,
    /// Findings about these backups.
    warnings: Vec<String>,
}

pub(super) fn run(args: &SaveArgs, out: &mut Output) -> Result<(), Failure> {
    if args.plan {
        return Session::run(&args.connection, async |session| {
            let keys_bytes = open_keys(&args.connection).await?.total_bytes;
            estimate::show(session, &args.path, &args.job, keys_bytes, out).await
        });
    }
    let (results, copied) = with_progress("saved", |progress| {
        Session::run(&args.connection, async |session| {
            save(session, args, progress).await
        })
    });
    let results = results?;
    let mut failures = Vec::new();
    match results.keys {
        Ok((saved, run)) => {
            out.fields(json!({ "file": saved.file.to_string_lossy(), "parts": run.parts }));
            out.line(format_args!(
                "saved {} ({}) in {}",
                run.parts.join(", "),
                size(saved.bytes),
                shown(&saved.file)
            ));
            let remedy = "`rivven-node status` names the cause. All other data is saved";
            let incomplete = |cause| Failure::new(codes::BACKUP_INCOMPLETE, cause).with_remedy(remedy);
            failures.extend(run.failure.map(incomplete));
        }
        Err(failure) => failures.push(failure.after("the keys are not saved: ")),
    }
    match results.records {
        Some(Ok(saved)) => {
            records::show(&saved, &args.path, &copied, out);
            let failed = saved.failures.into_iter().map(Failure::from);
            failures.extend(failed.map(|failure| failure.after("a topic is not saved: ")));
        }
        Some(Err(failure)) => failures.push(failure.after("no topic is saved: ")),
        None => {}
    }
    results
        .warnings
        .iter()
        .for_each(|warning| remark(&format!("warning: {warning}")));
    let last = failures.pop();
    failures.iter().for_each(|failure| remark(&failure.message()));
    last.map_or(Ok(()), Err)
}

/// Saves the keys first. Keys and states can hold offsets of records, which the backup must then have.
async fn save(session: &mut Session, args: &SaveArgs, progress: &Progress) -> Result<Results, Failure> {
    let health = session.admin.send(ops::Health).await?;
    let cluster = health.cluster_id.parse();
    let cluster =
        cluster.map_err(|_| Failure::new(codes::ANSWER_NOT_UNDERSTOOD, "the node has sent no cluster id"))?;
    let series = BackupSeries::new(&args.path, cluster, None);
    let kv = session.client.kv();
    let note = |kind| BackupNote::new(kind, None, &args.path, args.job.every);
    let mut warnings = Vec::new();
    let volume = BackupVolume::of(&args.path, None).check(&kv).await;
    let lock = volume
        .map_err(ArchiveError::from)
        .and_then(|()| lock(&args.path, &series));
    if let Err(error) = &lock
        && args.job.every.is_some()
        && !matches!(error, ArchiveError::Locked { .. })
    {
        // The error of the directory is the one to report.
        drop(
            note(BackupKind::Keys)
                .store(&kv, Some(&BackupRun::now(Some(error.to_string()))))
                .await,
        );
    }
    let _lock = lock?;
    let own = note(BackupKind::Keys).place;
    let is_own = |note: &BackupNote| note.node.is_none() && note.place == own;
    // A node that does not answer may be the only one that stores records.
    let has_records = health.nodes.iter().any(|node| node.store.is_some()) || series.records_dir().is_dir();
    if has_records {
        // A cluster that is restored from these keys then knows where its records are. The backup of records reports a failure.
        drop(note(BackupKind::Records).store(&kv, None).await);
    }
    let keys = save_keys(&series, args).await;
    let run = keys.as_ref().map_or_else(
        |failure| BackupRun::now(Some(failure.message())),
        |(_, run)| run.clone(),
    );
    if let Err(cause) = note(BackupKind::Keys).store(&kv, Some(&run)).await {
        warnings.push(format!("`status` will not show this backup: {cause}"));
    }
    let mut saved_records = None;
    if has_records {
        let save = async {
            let options = records::options(session, &[], &args.job, &args.path).await?;
            Ok(session
                .backups
                .save(&series.records_dir(), &options, progress)
                .await?)
        };
        saved_records = Some(Box::pin(save).await);
    } else if are_holders_silent(&health.nodes) && !session.topics().await?.is_empty() {
        let cause = "no node that holds a partition answers, so the backup may lack records";
        let remedy = "start these nodes, and save again";
        saved_records = Some(Err(
            Failure::new(codes::BACKUP_INCOMPLETE, cause).with_remedy(remedy)
        ));
    }
    let mut notes = session
        .admin
        .send(ops::Health)
        .await
        .map(|health| health.backups)
        .unwrap_or_default();
    notes.retain(|note| is_own(note) && note.failure.is_none());
    let problems = BackupOutlook::new(notes).problems(unix_ms() / 1_000);
    warnings.extend(problems.into_iter().map(|problem| problem.message));
    Ok(Results {
        keys,
        records: saved_records,
        warnings,
    })
}

/// Whether some nodes hold partitions, and none of them has told whether it stores records.
fn are_holders_silent(nodes: &[NodeHealth]) -> bool {
    let mut holders = nodes.iter().filter(|node| node.partitions_held > 0).peekable();
    holders.peek().is_some() && holders.all(|node| !node.answers || node.cause.is_some())
}

/// Creates the directory, and keeps other runs out of the series until the file is dropped.
fn lock(dir: &Path, series: &BackupSeries) -> Result<File, ArchiveError> {
    let path = dir.to_owned();
    if ["identity.json", "owner.json"]
        .iter()
        .any(|name| dir.join(name).exists())
    {
        return Err(ArchiveError::OfNode { path });
    }
    // A missing parent may be a volume that is not mounted.
    let has_parent = dir
        .parent()
        .is_none_or(|parent| parent.as_os_str().is_empty() || parent.is_dir());
    let created = if has_parent {
        disk::create_dir(dir)
    } else {
        Err(io::Error::new(
            io::ErrorKind::NotFound,
            "its parent directory does not exist",
        ))
    };
    let file = created.and_then(|()| File::update(&series.partial_file().with_extension("lock"), MODE));
    match file.map(|file| (file.try_lock(false), file)) {
        Ok((Ok(()), file)) => Ok(file),
        Ok((Err(TryLockError::WouldBlock), _)) => Err(ArchiveError::Locked { path }),
        Ok((Err(TryLockError::Error(cause)), _)) | Err(cause) => Err(ArchiveError::Io { path, cause }),
    }
}

/// Starts to receive a backup with as many states as the node can save.
async fn open_keys(connection: &ConnectArgs) -> Result<SnapshotStream, Failure> {
    let ask = ChangeArgs::of(connection.server());
    let available = ops::Snapshot {
        available: true,
        ..Default::default()
    };
    let without_states = ops::Snapshot {
        without_states: true,
        ..Default::default()
    };
    match keys::open(&ask, available).await {
        Err(failure) if failure.code() == codes::STATES_NOT_BACKED_UP => {
            keys::open(&ask, without_states).await
        }
        opened => opened,
    }
}

async fn save_keys(series: &BackupSeries, args: &SaveArgs) -> Result<(SavedBackup, BackupRun), Failure> {
    let partial = series.partial_file();
    let failed = |cause| {
        let path = args.path.clone();
        Failure::from(ArchiveError::Io { path, cause })
    };
    let save = async {
        let mut stream = open_keys(&args.connection).await?;
        let file = disk::remove(&partial).and_then(|()| File::create_new(&partial, MODE));
        let file = file.map_err(failed)?;
        let checksum = keys::receive(&mut stream, |bytes| (&file).write_all(bytes).map_err(failed)).await?;
        file.sync().map_err(failed)?;
        series
            .add(checksum, unix_ms() / 1_000, args.job.keep)
            .map_err(failed)
    };
    // Frees the space after a failure. The next run removes the file too.
    Box::pin(save).await.inspect_err(|_| drop(disk::remove(&partial)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_in_doubt_only_while_no_holder_of_a_partition_answers() {
        let node = |partitions_held, answers| {
            let mut node = NodeHealth::default();
            node.partitions_held = partitions_held;
            node.answers = answers;
            node
        };
        assert!(are_holders_silent(&[node(0, true), node(3, false)]));
        assert!(!are_holders_silent(&[node(3, true), node(3, false)]));
        assert!(!are_holders_silent(&[node(0, true), node(0, false)]));
    }
}
