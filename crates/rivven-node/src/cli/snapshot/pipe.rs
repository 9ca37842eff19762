//! Backups through pipes.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read, Write as _},
    path::Path,
};

use rivven_cluster::lifecycle::BackupRun;
use rivven_types::codes;
use tempfile::NamedTempFile;

use super::source::SourceArgs;
use crate::cli::{
    failure::Failure,
    output::{progress::Progress, remark},
    paths::is_standard,
    runtime::block_on,
    streams::records::save::STANDARD_OUTPUT,
};

/// Writes a backup to standard output, without a file, and compares its checksum with that of the node.
pub(super) fn save(source: &SourceArgs) -> Result<(), Failure> {
    if io::stdout().is_terminal() {
        let cause = "a backup is not written to a terminal";
        let remedy = "name a file, or redirect the output, and leave out `-t` of ssh, docker or kubectl";
        return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy(remedy));
    }
    let lost = |error: io::Error| {
        let cause = format!("cannot write the backup to standard output: {error}");
        let remedy = "discard the part, and save it again";
        Failure::new(codes::FILE_NOT_WRITTEN, cause).with_remedy(remedy)
    };
    block_on(async {
        let mut stream = source.open().await?;
        let mut progress = Progress::of_bytes("received", stream.total_bytes);
        let mut checksum = 0;
        while let Some(bytes) = stream.next().await? {
            progress.add(bytes.len());
            checksum = crc32c::crc32c_append(checksum, &bytes);
            io::stdout().write_all(&bytes).map_err(lost)?;
        }
        io::stdout().flush().map_err(lost)?;
        drop(progress);
        if format!("{checksum:08x}") != stream.checksum {
            let cause = "the backup has changed on its way from the node";
            let remedy = "discard it, and save it again";
            return Err(Failure::new(codes::BACKUP_DAMAGED, cause).with_remedy(remedy));
        }
        let bytes = stream.total_bytes;
        let last = stream.last_index;
        remark(&format!(
            "saved {bytes} bytes up to entry {last}, CRC32C {checksum:08x}"
        ));
        Ok(())
    })?;
    source.note(Path::new(STANDARD_OUTPUT), &BackupRun::now(None));
    Ok(())
}

/// Calls `read` with the path of the backup `file`, or of its copy if it is a stream. Errors name the stream.
pub(super) fn read_backup<T>(
    file: &Path,
    create: impl FnOnce() -> Result<NamedTempFile, Failure>,
    read: impl FnOnce(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let Some(copy) = copy_if_stream(file, create)? else {
        return read(file);
    };
    let source = format!("from {}", name(file).display());
    read(copy.path()).map_err(|failure| failure.renaming(&copy.path().display().to_string(), &source))
}

fn name(file: &Path) -> &Path {
    if is_standard(file) {
        Path::new("standard input")
    } else {
        file
    }
}

/// Copies a backup from standard input or a named pipe into the file that `create` returns, because a backup is read
/// more than once. `None` for any other `file`.
fn copy_if_stream(
    file: &Path,
    create: impl FnOnce() -> Result<NamedTempFile, Failure>,
) -> Result<Option<NamedTempFile>, Failure> {
    let unreadable = |cause: &dyn std::fmt::Display, remedy: &str| {
        let cause = format!("cannot read a backup from {}: {cause}", name(file).display());
        Failure::new(codes::BACKUP_UNREADABLE, cause).with_remedy(remedy)
    };
    let redirect = "pipe the backup in, with `-i` and without `-t` for docker or kubectl";
    let mut stream: Box<dyn Read> = match is_standard(file) {
        true if io::stdin().is_terminal() => return Err(unreadable(&"it is a terminal", redirect)),
        true => Box::new(io::stdin()),
        false if is_pipe(file) => {
            Box::new(File::open(file).map_err(|error| unreadable(&error, "check its permissions"))?)
        }
        false => return Ok(None),
    };
    let mut copy = create()?;
    match io::copy(&mut stream, copy.as_file_mut()) {
        Ok(0) => Err(unreadable(&"it is empty", redirect)),
        Ok(_) => Ok(Some(copy)),
        Err(error) => {
            let remedy = format!(
                "check its source, and the free space for its copy {}",
                copy.path().display()
            );
            Err(unreadable(&error, &remedy))
        }
    }
}

/// Whether `file` is a named pipe, as in `<(gunzip < backup.gz)`.
fn is_pipe(file: &Path) -> bool {
    cfg_select! {
        unix => {
            use std::os::unix::fs::FileTypeExt as _;

            file.metadata().is_ok_and(|found| found.file_type().is_fifo())
        }
        _ => {
            file.starts_with(r"\\.\pipe")
        }
    }
}

/// Creates a file in the directory for temporary files.
pub(super) fn temporary_file() -> Result<NamedTempFile, Failure> {
    NamedTempFile::with_prefix("piped.backup.").map_err(|error| {
        let cause = format!("cannot keep a copy of the backup: {error}");
        let remedy = "name a writable directory in TMPDIR";
        Failure::new(codes::FILE_NOT_WRITTEN, cause).with_remedy(remedy)
    })
}
