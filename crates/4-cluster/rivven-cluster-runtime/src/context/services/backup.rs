//! Adds the data of the services to a backup. Each service supplies its data as named *parts*.
//!
//! An optional service first writes its parts to a separate file, on its own thread. If the service fails, hangs or
//! writes endlessly, the backup still succeeds without the parts of that service.
//!
//! A required service writes directly into the backup. If one of its parts fails, the whole backup fails, unless the
//! caller accepts a backup without that part.

use std::{
    collections::BTreeSet,
    io::{self, BufWriter, Write},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{join, join_all};
use rivven_disk::File;
use rivven_raft::{
    Backup,
    internal::{Attachment, service_attachment},
};
use rivven_transport::LocalIdentity;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use super::guard::{Guarded, Method};
use crate::{context::service::BackupPart, status::services::is_name};

const MAX_PARTS: usize = 64;
const MAX_PART_NAME_BYTES: usize = 64;

/// Size in bytes of the buffer through which a service's part of a backup is written and copied.
const PIECE_BYTES: usize = 256 << 10;

/// Name under which the format of backups lists the states as missing. With the name of a state after it, it stands for
/// that state.
const REQUIRED: &str = "rivven-state";

/// Replicated states of the program that a backup must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupStates {
    /// Each one.
    All,
    /// Those that can be saved. The backup names the others.
    Available,
    /// None of them.
    None,
}

/// Backup to which the data of the services has been added.
#[derive(Debug)]
pub(crate) struct WithParts {
    /// The backup.
    pub(crate) backup: Backup,
    /// Error message of each service whose parts are missing from the backup.
    pub(crate) failures: Vec<String>,
}

/// Assembles backups in a file of the data directory, one backup at a time.
pub(super) struct Assembler {
    local: LocalIdentity,
    data_dir: PathBuf,
    file_name: &'static str,
    /// Lets only one backup run at a time. A backup holds the permit for as long as its file takes up disk space.
    permit: Arc<Semaphore>,
}

impl Assembler {
    pub(super) fn new(local: LocalIdentity, data_dir: PathBuf, file_name: &'static str) -> Self {
        // If an earlier process ended during a backup, remove the file that it has left behind. If the removal fails,
        // the next backup removes the file.
        let leftover = data_dir.join(file_name);
        if rivven_disk::exists(&leftover).unwrap_or(false) {
            drop(rivven_disk::remove(&leftover));
        }
        Self {
            local,
            data_dir,
            file_name,
            permit: Arc::new(Semaphore::new(1)),
        }
    }

    /// Adds the data of `services` to `backup`. The backup records which data is missing.
    pub(super) async fn add_parts(
        &self,
        backup: Backup,
        services: Vec<Arc<Guarded>>,
        states: BackupStates,
        is_stale: bool,
        within: Duration,
    ) -> Result<WithParts, String> {
        let add = async {
            let permit = Arc::clone(&self.permit).acquire_owned().await;
            let permit = permit.map_err(|closed| closed.to_string())?;
            let (required, optional): (Vec<_>, Vec<_>) =
                services.into_iter().partition(|guarded| guarded.is_required);
            let of_required = required.iter().map(|guarded| parts(guarded, is_stale, within));
            let of_optional = optional
                .iter()
                .map(|guarded| self.stored_parts(guarded, is_stale, within / 2));
            let (of_required, of_optional) = join(join_all(of_required), join_all(of_optional)).await;
            let mut attachments = Vec::from_iter((states == BackupStates::None).then(|| missing(REQUIRED)));
            let mut failures = Vec::new();
            for (guarded, stored) in optional.iter().zip(of_optional) {
                guarded.note(Method::Backup, stored.as_ref().err());
                match stored {
                    Ok(stored) => attachments.extend(stored),
                    Err(failure) => {
                        failures.push(failure);
                        attachments.push(missing(&guarded.name));
                    }
                }
            }
            for parts in of_required {
                for part in parts?? {
                    match part.write {
                        Ok(write) => attachments.push((part.name, write)),
                        Err(cause) if states == BackupStates::All => return Err(cause),
                        Err(cause) => {
                            failures.push(cause);
                            // The name of a service has no `_`.
                            attachments.push(missing(&format!("{REQUIRED}-{}", part.name.replace('_', "-"))));
                        }
                    }
                }
            }
            if attachments.is_empty() {
                return Ok(WithParts { backup, failures });
            }
            let file = self.scratch_file(self.file_name);
            let written = backup.with_attachments(self.local.cluster, attachments, file.clone(), permit);
            let backup = written
                .await
                .map_err(|error| format!("{}: {error}", file.display()))?;
            Ok(WithParts { backup, failures })
        };
        let late = |_| Err(format!("they were not written within {within:?}"));
        timeout(within, Box::pin(add)).await.unwrap_or_else(late)
    }

    /// Gets the backup data of an optional service, and writes it to a temporary file. The returned attachments only
    /// copy from that file, so a faulty service cannot affect them.
    async fn stored_parts(
        &self,
        guarded: &Arc<Guarded>,
        is_stale: bool,
        within: Duration,
    ) -> Result<Vec<Attachment>, String> {
        let limit = guarded.budget.backup_time.min(within);
        let deadline = Instant::now() + limit;
        let parts = parts(guarded, is_stale, limit).await?;
        let parts = parts.map_err(|cause| guarded.failed(Method::Backup, cause))?;
        if parts.is_empty() {
            return Ok(Vec::new());
        }
        let name = guarded.name.clone();
        let path = self.scratch_file(&format!("backup-of-{name}.partial"));
        let max_bytes = guarded.budget.backup_bytes;
        let store = move || store(&name, parts, &path, max_bytes, deadline);
        let left = deadline.saturating_duration_since(Instant::now());
        let stored = guarded.on_thread(Method::Backup, left, store).await?;
        stored.map_err(|error| guarded.failed(Method::Backup, error))
    }

    fn scratch_file(&self, name: &str) -> PathBuf {
        // Fall back to the temporary directory, because a backup must still work after the node's directory was
        // deleted.
        match rivven_disk::is_dir(&self.data_dir) {
            true => self.data_dir.join(name),
            false => std::env::temp_dir().join(format!("rivven-{}-{name}", self.local.instance)),
        }
    }
}

/// Empty attachment which marks that a backup lacks the parts of `service`.
fn missing(service: &str) -> Attachment {
    (service_attachment(service, None), Box::new(|_| Ok(())))
}

/// Calls the service's `backup`. The outer error means that the call has panicked or timed out; the inner error is the
/// service's own.
async fn parts(
    guarded: &Guarded,
    is_stale: bool,
    limit: Duration,
) -> Result<Result<Vec<BackupPart>, String>, String> {
    let service = Arc::clone(&guarded.service);
    guarded
        .call(
            Method::Backup,
            limit,
            async move { service.backup(is_stale).await },
        )
        .await
}

/// Writes the `parts` of `service` to a file at `path`. The file is unlinked at once, so it disappears when it is
/// closed. Blocks.
fn store(
    service: &str,
    parts: Vec<BackupPart>,
    path: &Path,
    max_bytes: u64,
    deadline: Instant,
) -> io::Result<Vec<Attachment>> {
    let names = BTreeSet::from_iter(parts.iter().map(|part| &part.name));
    let are_names_valid = names.iter().all(|name| is_name(name, MAX_PART_NAME_BYTES, b"-_"));
    if parts.len() > MAX_PARTS || names.len() < parts.len() || !are_names_valid {
        return Err(io::Error::other(format!(
            "it may have {MAX_PARTS} parts, with different names of 1 to {MAX_PART_NAME_BYTES} of the characters a-z, 0-9, \
             `_` and `-`"
        )));
    }
    rivven_disk::remove(path)?;
    let file = Arc::new(File::create_new(path, 0o600)?);
    rivven_disk::remove(path)?;
    let mut out = Budgeted {
        file: &file,
        dir: path.parent().unwrap_or(path),
        written: 0,
        max_bytes,
        deadline,
    };
    let mut attachments: Vec<Attachment> = Vec::new();
    for part in parts {
        let start = out.written;
        let mut buffered = BufWriter::with_capacity(PIECE_BYTES, &mut out);
        part.write.map_err(io::Error::other)?(&mut buffered)?;
        buffered.flush()?;
        drop(buffered);
        let range = start..out.written;
        let file = Arc::clone(&file);
        let name = service_attachment(service, Some(&part.name));
        attachments.push((name, Box::new(move |out| copy(&file, range, out))));
    }
    Ok(attachments)
}

fn copy(file: &File, range: Range<u64>, out: &mut dyn Write) -> io::Result<()> {
    let mut piece = Vec::new();
    for offset in range.clone().step_by(PIECE_BYTES) {
        let left = usize::try_from(range.end - offset).unwrap_or(usize::MAX);
        piece.resize(left.min(PIECE_BYTES), 0);
        file.read_exact_at(&mut piece, offset)?;
        out.write_all(&piece)?;
    }
    Ok(())
}

/// Writer for the backup data of a service. A write fails if the service has exceeded its size or time limit, or if too
/// little disk space would remain.
struct Budgeted<'a> {
    file: &'a File,
    dir: &'a Path,
    written: u64,
    max_bytes: u64,
    deadline: Instant,
}

impl Write for Budgeted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let size = self.written.saturating_add(bytes.len() as u64);
        if size > self.max_bytes {
            let max_bytes = self.max_bytes;
            return Err(io::Error::other(format!(
                "its parts exceed its `backup_bytes` of {max_bytes}"
            )));
        }
        if Instant::now() > self.deadline {
            return Err(io::Error::other("its `backup_time` is over"));
        }
        // Limit this file to a third of the free space. Another third is needed when the file is copied into the
        // backup. The last third stays free for the Raft log.
        if rivven_disk::space(self.dir).is_ok_and(|space| space.free.saturating_add(self.written) / 3 < size)
        {
            let dir = self.dir.display();
            return Err(io::Error::other(format!(
                "its parts exceed a third of the free space in {dir}"
            )));
        }
        self.file.write_all_at(bytes, self.written)?;
        self.written = size;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
