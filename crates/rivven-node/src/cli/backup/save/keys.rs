//! Receives a backup of keys, states and services from a node, and writes it to a file or to standard output.

use std::{
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use rivven_admin::internal::ops;
use rivven_cluster::{
    lifecycle::{BackupKind, BackupNote, BackupRun, BackupVolume},
    offline::{self, Signer},
};
use rivven_types::codes;
use tokio::task::JoinSet;

use super::args::{KeysArgs, STANDARD_OUTPUT};
use crate::{
    cli::{
        args::{ChangeArgs, server::ServerArgs},
        backup::{
            partial::{finish, partial_file},
            report,
        },
        failure::{Failure, not_written},
        output::{Output, progress::Progress, remark},
        paths::{directory, is_standard},
        runtime::block_on,
    },
    client::{AdminClient, ReadLevel, SnapshotStream},
};

/// Timeout for the node's first answer. It is longer than the node's own timeout of 600 s for a snapshot. A slow
/// snapshot therefore times out on the node first, and the node can report the cause.
const SNAPSHOT_TIME: Duration = Duration::from_secs(630);

pub(super) fn run(path: &Path, args: &KeysArgs, server: ServerArgs, out: &mut Output) -> Result<(), Failure> {
    let ask = ChangeArgs::of(server).with_http(args.http.clone());
    if !is_standard(path) {
        require_regular(path)?;
        require_free_name(path, args)?;
    }
    block_on(async {
        let client = ask.client().await?;
        let mut source = Source { client, args };
        let saved = match is_standard(path) {
            true => save_to_output(&mut source).await,
            false => save_to_file(path, &mut source, out).await,
        };
        source.client.close().await;
        saved
    })
}

/// Starts to receive a backup.
pub(super) async fn open(ask: &ChangeArgs, request: ops::Snapshot) -> Result<SnapshotStream, Failure> {
    let client = ask.client().await?.with_timeout(SNAPSHOT_TIME);
    Ok(client.snapshot(request).await?)
}

/// Passes all bytes of `stream` to `write`. Returns their CRC32C, and fails if the node has announced another.
pub(super) async fn receive(
    stream: &mut SnapshotStream,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<u32, Failure> {
    let mut checksum = 0;
    let mut next = stream.next().await?;
    while let Some(bytes) = next {
        // The request for the next bytes leaves first, so they arrive while these are written.
        let receiving = async { stream.next().await.map_err(Failure::from) };
        let writing = async {
            checksum = crc32c::crc32c_append(checksum, &bytes);
            write(&bytes)
        };
        next = futures_util::future::try_join(receiving, writing).await?.0;
    }
    if format!("{checksum:08x}") != stream.checksum {
        let cause = "the backup has changed on its way from the node";
        let remedy = "discard it, and save it again";
        return Err(Failure::new(codes::BACKUP_DAMAGED, cause).with_remedy(remedy));
    }
    Ok(checksum)
}

async fn save_to_output(source: &mut Source<'_>) -> Result<(), Failure> {
    let lost = |error: io::Error| {
        let cause = format!("cannot write the backup to standard output: {error}");
        let remedy = "discard the part, and save it again";
        Failure::new(codes::FILE_NOT_WRITTEN, cause).with_remedy(remedy)
    };
    let summary = source
        .copy(|bytes| io::stdout().write_all(bytes).map_err(lost))
        .await?;
    io::stdout().flush().map_err(lost)?;
    remark(&format!("saved {summary}"));
    source
        .note(Path::new(STANDARD_OUTPUT), &BackupRun::now(None))
        .await;
    Ok(())
}

fn require_free_name(file: &Path, args: &KeysArgs) -> Result<(), Failure> {
    if args.force || !file.exists() {
        return Ok(());
    }
    let cause = format!("{} exists", file.display());
    let remedy = "choose another name, or replace it with --force";
    Err(Failure::new(codes::FILE_EXISTS, cause).with_remedy(remedy))
}

/// Renaming a file over a device or a pipe would remove it.
fn require_regular(file: &Path) -> Result<(), Failure> {
    if !file.exists() || file.is_file() {
        return Ok(());
    }
    let cause = format!("{} is not a regular file", file.display());
    let remedy = "name a file to write the keys to, or - for standard output";
    Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy(remedy))
}

async fn save_to_file(file: &Path, source: &mut Source<'_>, out: &mut Output) -> Result<(), Failure> {
    source.check_volume(directory(file)).await?;
    let partial = partial_file(file)?;
    let failed = |error: io::Error| not_written(partial.path(), &error);
    source
        .copy(|bytes| partial.as_file().write_all(bytes).map_err(failed))
        .await?;
    let written = partial.as_file().try_clone().map_err(failed)?;
    let mut syncing = JoinSet::new();
    syncing.spawn_blocking(move || written.sync_all());
    let report = offline::verify_backup(partial.path(), Signer::Any);
    for synced in syncing.join_all().await {
        synced.map_err(failed)?;
    }
    let report = report?;
    require_free_name(file, source.args)?;
    finish(partial, file)?;
    source.note(file, &BackupRun::of_keys(&report)).await;
    report::show(file, &report, out);
    Ok(())
}

/// Node that is asked for the backup.
struct Source<'a> {
    client: AdminClient,
    args: &'a KeysArgs,
}

impl Source<'_> {
    /// Passes a backup to `write`, and shows the progress. Returns its size, last entry and checksum in words.
    async fn copy(&self, mut write: impl FnMut(&[u8]) -> Result<(), Failure>) -> Result<String, Failure> {
        let request = ops::Snapshot {
            consistency: self.args.stale.then_some(ReadLevel::Stale),
            without_states: self.args.without_states,
            available: false,
        };
        let mut stream = self.client.renew(SNAPSHOT_TIME).snapshot(request).await?;
        let mut progress = Progress::of_bytes("received", stream.total_bytes);
        let counted_write = |bytes: &[u8]| {
            progress.add(bytes.len());
            write(bytes)
        };
        receive(&mut stream, counted_write).await?;
        Ok(format!(
            "{} bytes up to entry {}, CRC32C {}",
            stream.total_bytes, stream.last_index, stream.checksum
        ))
    }

    /// Fails if `dir` lies below an absent volume that earlier backups went to. A stale backup has no quorum to ask.
    async fn check_volume(&mut self, dir: &Path) -> Result<(), Failure> {
        if self.args.stale {
            return Ok(());
        }
        let volume = BackupVolume::of(dir, None);
        let client = &mut self.client;
        let mut result = Ok(());
        for (key, error) in volume.forbidden_keys() {
            match client.get(&key, ReadLevel::Linearizable).await {
                Ok(None) => continue,
                Ok(Some(_)) => result = Err(Failure::of(&error)),
                // The request for the backup is refused too, and names the right that it needs.
                Err(error) if error.code() == codes::KEY_NOT_GRANTED => {}
                Err(error) => result = Err(error.into()),
            }
            break;
        }
        if let Some((key, value)) = volume.entry().filter(|_| result.is_ok()) {
            // The next run repeats a failure.
            drop(client.put(&key, value.into()).await);
        }
        result
    }

    /// Tells the cluster of the backup at `place`, so that it knows its age. The backup is good without that, so a failure is
    /// ignored.
    async fn note(&mut self, place: &Path, run: &BackupRun) {
        if self.args.stale || run.failure.is_some() || self.args.without_states {
            return;
        }
        let note = BackupNote::new(BackupKind::Keys, None, place, None).after(None, Some(run));
        let value = serde_json::to_vec(&note).unwrap_or_default();
        drop(self.client.put(&note.key(), value.into()).await);
    }
}
