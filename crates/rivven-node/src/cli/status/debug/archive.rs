//! Tar file of a debug archive.

use std::{
    io::{self, Write as _},
    path::Path,
};

use rivven_types::codes;
use tar::{Builder, EntryType, Header};

use crate::cli::{
    failure::{Failure, not_written},
    paths::directory,
};

/// Packs `files` below `folder`.
pub(super) fn pack(folder: &str, files: &[(String, String)], now_s: u64) -> io::Result<Vec<u8>> {
    let mut archive = Builder::new(Vec::new());
    for (path, text) in files {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(now_s);
        archive.append_data(&mut header, format!("{folder}/{path}"), text.as_bytes())?;
    }
    archive.into_inner()
}

/// Writes `bytes` to the new file `target`, which only its owner may read. A failure leaves no file.
pub(super) fn save(bytes: &[u8], target: &Path) -> Result<(), Failure> {
    let write = || {
        // A temporary file has mode 0600, and is deleted unless it is persisted.
        let mut partial = tempfile::Builder::new()
            .prefix(".rivven-debug-")
            .tempfile_in(directory(target))?;
        partial.write_all(bytes)?;
        partial.as_file().sync_all()?;
        partial.persist_noclobber(target).map_err(|failed| failed.error)
    };
    match write() {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(exists(target)),
        Err(error) => Err(not_written(target, &error)),
    }
}

/// Builds the failure which reports that `file` already exists.
pub(super) fn exists(file: &Path) -> Failure {
    let cause = format!("{} exists", file.display());
    Failure::new(codes::FILE_EXISTS, cause).with_remedy("choose another name with --out")
}
