//! [`Unpacked`]: a directory of backups that has arrived as a tar archive, as through `ssh` or `kubectl exec`.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use rivven_cluster::disk;
use rivven_types::codes;

use crate::cli::failure::Failure;

/// Name of the unpacked files in the data directory. A restore ignores names with this extension.
const NAME: &str = "unpacked.partial";

/// Offset and value of the mark in the first header of a tar archive.
const MARK_OFFSET: usize = 257;
const MARK: &[u8] = b"ustar";

/// Dropping it removes the files.
pub(super) struct Unpacked {
    root: PathBuf,
}

impl Unpacked {
    /// Unpacks `file` on the disk of `data_dir`; `None` if it is no tar archive.
    pub(super) fn of(file: &Path, data_dir: &Path) -> Result<Option<Self>, Failure> {
        if !is_tar(file) {
            return Ok(None);
        }
        let unpacked = Self {
            root: data_dir.join(NAME),
        };
        unpacked.fill(file).map_err(|error| {
            let cause = format!(
                "cannot unpack the archive into {}: {error}",
                unpacked.root.display()
            );
            let remedy = "check that the archive is whole, and that the disk has room for it";
            Failure::new(codes::BACKUP_UNREADABLE, cause).with_remedy(remedy)
        })?;
        Ok(Some(unpacked))
    }

    fn fill(&self, file: &Path) -> io::Result<()> {
        if self.root.exists() {
            fs::remove_dir_all(&self.root)?;
        }
        disk::create_dir(&self.root)?;
        for entry in tar::Archive::new(io::BufReader::new(File::open(file)?)).entries()? {
            let mut entry = entry?;
            // Links could lead to files outside the archive. `unpack_in` skips names that do, and creates directories.
            if entry.header().entry_type().is_file() {
                entry.unpack_in(&self.root)?;
            }
        }
        Ok(())
    }

    /// Directory of the backups, which the archive may have below its own path.
    pub(super) fn path(&self) -> PathBuf {
        let mut dir = self.root.clone();
        while let Ok([only]) = disk::names(&dir).as_deref()
            && dir.join(only).is_dir()
        {
            dir.push(only);
        }
        dir
    }
}

impl Drop for Unpacked {
    fn drop(&mut self) {
        // The next restore from an archive removes what is left.
        drop(fs::remove_dir_all(&self.root));
    }
}

fn is_tar(file: &Path) -> bool {
    let mut start = [0; MARK_OFFSET + MARK.len()];
    File::open(file)
        .and_then(|mut file| file.read_exact(&mut start))
        .is_ok()
        && start.ends_with(MARK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_an_archive_are_unpacked_and_they_do_not_stay() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("backups.tar");
        let mut archive = tar::Builder::new(File::create(&file).unwrap());
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o600);
        header.set_size(0);
        for name in ["mnt/backups/keys", "mnt/backups/records/heads"] {
            archive.append_data(&mut header, name, io::empty()).unwrap();
        }
        header.set_entry_type(tar::EntryType::Symlink);
        archive
            .append_link(&mut header, "mnt/backups/link", &file)
            .unwrap();
        archive.finish().unwrap();

        let data_dir = dir.path().join("data");
        let unpacked = Unpacked::of(&file, &data_dir).unwrap().unwrap();
        let mut names = disk::names(&unpacked.path()).unwrap();
        names.sort();
        assert_eq!(names, ["keys", "records"]);
        assert!(
            Unpacked::of(&unpacked.path().join("keys"), &data_dir)
                .unwrap()
                .is_none()
        );
        drop(unpacked);
        assert_eq!(fs::read_dir(data_dir).unwrap().count(), 0);
    }
}
