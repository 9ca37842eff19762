//! [`RotatedFile`]: the audit log on disk, with a limited number of earlier files.

use std::{
    fs::{self, OpenOptions},
    io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
};

/// File that is appended to. When it is full it becomes `NAME.1`, `NAME.1` becomes `NAME.2`, and so on.
#[derive(Debug)]
pub(super) struct RotatedFile {
    path: PathBuf,
    max_bytes: u64,
    /// Number of earlier files.
    keep: u32,
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    file: fs::File,
    size: u64,
}

impl RotatedFile {
    pub(super) const fn new(path: PathBuf, max_bytes: u64, keep: u32) -> Self {
        Self {
            path,
            max_bytes,
            keep,
            open: None,
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Appends complete lines. After an error, none of them is in the file.
    ///
    /// Opens the file again if another program, such as logrotate, has renamed or removed it.
    pub(super) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        if self
            .open
            .as_ref()
            .is_some_and(|open| !is_same(&open.file, &self.path))
        {
            self.open = None;
        }
        let mut open = match self.open.take() {
            Some(open) => open,
            None => self.open()?,
        };
        if open.size > 0 && open.size.saturating_add(lines.len() as u64) > self.max_bytes {
            drop(open);
            self.rotate()?;
            open = Open::new(&self.path)?;
        }
        if let Err(error) = open.file.write_all(lines) {
            // Half a line would spoil the next one. The next opening completes it if this fails.
            let _ = open.file.set_len(open.size);
            return Err(error);
        }
        open.size += lines.len() as u64;
        self.open = Some(open);
        Ok(())
    }

    /// Opens the file. One with an unreadable end cannot be appended to, so it becomes the newest earlier file.
    fn open(&self) -> io::Result<Open> {
        match Open::new(&self.path) {
            Err(error) if rivven_disk::is_unreadable(&error) && is_end_unreadable(&self.path) => {
                self.rotate()?;
                Open::new(&self.path)
            }
            opened => opened,
        }
    }

    fn rotate(&self) -> io::Result<()> {
        let numbered = |number: u32| {
            let mut path = self.path.clone().into_os_string();
            path.push(format!(".{number}"));
            PathBuf::from(path)
        };
        // The setting may have been higher before.
        for number in self.keep.. {
            match fs::remove_file(numbered(number)) {
                Err(error) if error.kind() == ErrorKind::NotFound => break,
                removed => removed?,
            }
        }
        for number in (1..self.keep).rev() {
            match fs::rename(numbered(number), numbered(number + 1)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                renamed => renamed?,
            }
        }
        fs::rename(&self.path, numbered(1))
    }
}

impl Open {
    /// Opens the file, or creates it for its owner alone.
    fn new(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).append(true).create(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = options.open(path)?;
        #[cfg(unix)]
        restrict(&file);
        let mut size = file.metadata()?.len();
        // A crash or a full disk may have left half a line.
        let mut last = *b"\n";
        if size > 0 {
            file.seek(SeekFrom::End(-1))?;
            file.read_exact(&mut last)?;
        }
        if last != *b"\n" {
            file.write_all(b"\n")?;
            size += 1;
        }
        Ok(Self { file, size })
    }
}

/// Whether the file opens, but the disk cannot read its last byte.
fn is_end_unreadable(path: &Path) -> bool {
    let Ok(mut file) = fs::File::open(path) else {
        return false;
    };
    let read = file
        .seek(SeekFrom::End(-1))
        .and_then(|_| file.read_exact(&mut [0]));
    read.is_err_and(|error| rivven_disk::is_unreadable(&error))
}

/// Takes a file from everybody but its owner, and from its group the right to change it. The group may read it, for a
/// program that collects logs.
#[cfg(unix)]
fn restrict(file: &fs::File) {
    use std::os::unix::fs::PermissionsExt as _;
    let mode = file.metadata().map_or(0, |found| found.permissions().mode());
    if mode & 0o037 != 0 {
        // Errors are ignored: the file of another user stays as it is.
        drop(file.set_permissions(fs::Permissions::from_mode(mode & 0o640)));
    }
}

/// Whether `path` still leads to the open file.
fn is_same(file: &fs::File, path: &Path) -> bool {
    cfg_select! {
        unix => {
            use std::os::unix::fs::MetadataExt as _;
            let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
            let open = file.metadata().map(id);
            let named = fs::metadata(path).map(id);
            matches!((open, named), (Ok(open), Ok(named)) if open == named)
        }
        // An open file cannot be renamed or removed.
        _ => {
            let _ = (file, path);
            true
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_private_and_its_size_and_number_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mut file = RotatedFile::new(path.clone(), 20, 2);
        for number in 0..10 {
            file.append(format!("line number {number}\n").as_bytes()).unwrap();
        }
        let read = |suffix: &str| fs::read_to_string(dir.path().join(format!("audit.log{suffix}")));
        assert_eq!(read("").unwrap(), "line number 9\n");
        assert_eq!(read(".1").unwrap(), "line number 8\n");
        assert_eq!(read(".2").unwrap(), "line number 7\n");
        assert!(read(".3").is_err());
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt as _;
            let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
            assert_eq!(mode(), 0o600);
            fs::set_permissions(&path, fs::Permissions::from_mode(0o666)).unwrap();
            RotatedFile::new(path.clone(), 100, 2).append(b"next\n").unwrap();
            assert_eq!(mode(), 0o640, "the group may collect it");
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_file_that_logrotate_has_renamed_is_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let renamed = dir.path().join("audit.old");
        fs::write(&path, "half a li").unwrap();
        let mut file = RotatedFile::new(path.clone(), 1_000, 2);
        file.append(b"1\n").unwrap();
        fs::rename(&path, &renamed).unwrap();
        file.append(b"2\n").unwrap();
        assert_eq!(fs::read_to_string(&renamed).unwrap(), "half a li\n1\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "2\n");
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert!(file.append(b"3\n").is_err());
        fs::remove_dir(&path).unwrap();
        file.append(b"4\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "4\n");
    }
}
