//! [`Stream`]: one backup in a file or a pipe.

use std::{
    fmt::Display,
    fs::{self, File},
    io::{self, Cursor, IsTerminal as _, Read},
    path::{Path, PathBuf},
};

use rivven_backup::{Archive, ArchiveError, Selection};
use rivven_types::codes;
use tempfile::NamedTempFile;

use super::partial::partial_file;
use crate::cli::{
    failure::{Failure, not_written},
    paths::{directory, is_standard},
};

const REDIRECT: &str = "pipe the backup in, with `-i` and without `-t` for docker or kubectl";

/// Whether `path` is a file or a pipe with a single backup, and not a directory of backups.
pub(crate) fn is_stream(path: &Path) -> bool {
    is_standard(path) || path.exists() && !path.is_dir()
}

/// Whether `path` can be read only once, as standard input and `<(gunzip < backup.gz)`.
pub(super) fn is_pipe(path: &Path) -> bool {
    let is_named_pipe = cfg_select! {
        unix => {
            path.metadata()
                .is_ok_and(|found| std::os::unix::fs::FileTypeExt::is_fifo(&found.file_type()))
        }
        _ => {
            path.starts_with(r"\\.\pipe")
        }
    };
    is_standard(path) || is_named_pipe
}

/// Opens the backup of records in a directory, a file or a pipe.
pub(super) fn open_records(path: &Path, selection: &Selection) -> Result<Archive, Failure> {
    if !is_stream(path) {
        return Archive::open(path, selection).map_err(|error| match error {
            ArchiveError::Damaged { .. } => {
                Failure::from(error).and_remedy("or give --backup N with another one of `backup list`")
            }
            error => error.into(),
        });
    }
    let stream = Stream::open(path)?;
    if !stream.has_records() {
        let cause = format!("{} is no backup of records", name(path).display());
        let remedy = "`rivven-node backup list` shows what it is. A backup of keys goes into a stopped node, with \
                      --config FILE";
        return Err(Failure::new(codes::BACKUP_NOT_FOUND, cause).with_remedy(remedy));
    }
    stream.into_records(selection)
}

/// Calls `read` with a file that has the backup of keys at `path`. The copy of a pipe lies on the disk of `data_dir`, which
/// may be the only one that a container can write to.
pub(super) fn with_keys_file<T>(
    path: &Path,
    data_dir: &Path,
    read: impl FnOnce(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let stream = Stream::open(path)?;
    if stream.has_records() {
        let cause = format!("{} is a backup of records, and has no keys", name(path).display());
        let remedy = "leave out --config to restore it into the running cluster";
        return Err(Failure::new(codes::BACKUP_NOT_FOUND, cause).with_remedy(remedy));
    }
    stream.with_file(|| file_near(data_dir), read)
}

/// Opened backup, whose first bytes tell whether it has keys or records.
pub(super) struct Stream {
    path: PathBuf,
    start: Vec<u8>,
    rest: Box<dyn Read + Send>,
}

impl Stream {
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let refused = |error| unreadable(path, error, "check its name and its permissions");
        let mut rest: Box<dyn Read + Send> = match is_standard(path) {
            true if io::stdin().is_terminal() => return Err(unreadable(path, "it is a terminal", REDIRECT)),
            true => Box::new(io::stdin()),
            false => Box::new(File::open(path).map_err(refused)?),
        };
        let mut start = Vec::new();
        let mut limited = rest.by_ref().take(Archive::STREAM_START.len() as u64);
        limited.read_to_end(&mut start).map_err(refused)?;
        if start.is_empty() && is_pipe(path) {
            return Err(unreadable(path, "it is empty", REDIRECT));
        }
        let path = path.to_owned();
        Ok(Self { path, start, rest })
    }

    pub(super) fn has_records(&self) -> bool {
        self.start == Archive::STREAM_START
    }

    pub(super) fn into_records(self, selection: &Selection) -> Result<Archive, Failure> {
        let whole = Box::new(Cursor::new(self.start).chain(self.rest));
        Ok(Archive::read(whole, name(&self.path), selection)?)
    }

    /// Calls `read` with the path of the backup. A pipe is copied to the file of `create` first, because a backup of keys
    /// is read more than once. Errors name the pipe.
    pub(super) fn with_file<T>(
        self,
        create: impl FnOnce() -> Result<NamedTempFile, Failure>,
        read: impl FnOnce(&Path) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if !is_pipe(&self.path) {
            return read(&self.path);
        }
        let mut copy = create()?;
        let copy_name = copy.path().display().to_string();
        let mut whole = Cursor::new(self.start).chain(self.rest);
        io::copy(&mut whole, copy.as_file_mut()).map_err(|error| {
            let remedy = format!("check its source, and the free space for its copy {copy_name}");
            unreadable(&self.path, error, &remedy)
        })?;
        let source = format!("from {}", name(&self.path).display());
        read(copy.path()).map_err(|failure| failure.renaming(&copy_name, &source))
    }
}

fn name(path: &Path) -> &Path {
    if is_standard(path) {
        Path::new("standard input")
    } else {
        path
    }
}

fn unreadable(path: &Path, cause: impl Display, remedy: &str) -> Failure {
    let cause = format!("cannot read a backup from {}: {cause}", name(path).display());
    Failure::new(codes::BACKUP_UNREADABLE, cause).with_remedy(remedy)
}

/// Creates a file in the directory for temporary files.
pub(super) fn temporary_file() -> Result<NamedTempFile, Failure> {
    NamedTempFile::with_prefix("piped.backup.").map_err(|error| {
        let cause = format!("cannot keep a copy of the backup: {error}");
        let remedy = "name a writable directory in TMPDIR";
        Failure::new(codes::FILE_NOT_WRITTEN, cause).with_remedy(remedy)
    })
}

/// Creates a temporary file on the disk of `data_dir`.
fn file_near(data_dir: &Path) -> Result<NamedTempFile, Failure> {
    if data_dir.is_dir() {
        return partial_file(&data_dir.join("piped.backup"));
    }
    let data_dir: PathBuf = data_dir.components().collect();
    let parent = directory(&data_dir);
    fs::create_dir_all(parent).map_err(|error| not_written(parent, &error))?;
    let mut name = data_dir.into_os_string();
    name.push(".piped.backup");
    partial_file(Path::new(&name))
}
